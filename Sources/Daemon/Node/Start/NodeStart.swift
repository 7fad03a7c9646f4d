package import Access
package import Addressing
package import Dataplane
package import Gossip
package import Keys
package import LeaseLedger
package import LeaseStore
internal import Routing
package import Settings

/// What the disk holds at a start, and the decisions that follow from it. Pure: `Launcher` reads the files.
package struct NodeStart: Sendable {
    package let state: StoredState
    /// Nil for an insecure cluster.
    package let keyRing: KeyRingFile?
    /// Peers' records that the store held as its own node's.
    package var disownedRecords: [StoredPeer] = []
    /// Whether the node has an identity but no state of its own: it lost its database.
    package var hasLostDatabase = false
    /// Why the store cannot be written now.
    package var writeProblem: String?
    /// The owner of the database before this start.
    package var previousOwner: NodeID?
    /// The identities that this disk had on other machines.
    package var previousIdentities: [LeaseLedger.Identity] = []
    package var backupRoster: [UInt8] = []

    private let configuration: FeltdConfiguration

    /// How many sequence numbers and incarnations a start reserves.
    private static let reservation: UInt64 = 1 << 16

    package init(_ configuration: FeltdConfiguration, state: StoredState, keyRing: KeyRingFile?) {
        self.configuration = configuration
        self.state = state
        self.keyRing = keyRing
    }

    package var clusterID: UInt64 { keyRing?.clusterID ?? ClusterKey.insecureClusterID }
    package var isManaged: Bool { keyRing?.access != nil }
    package var ties: ClusterTies { ClusterTies(state, keys: keyRing) }

    /// The agreed settings from the store, or else the operator's request.
    package func settingsOffer() throws(StartFailure) -> SettingsOffer {
        let request = configuration.request
        func offer(_ settings: NetworkSettings, agreed: Bool) -> SettingsOffer {
            SettingsOffer(
                settings: settings, agreed: agreed, named: request.named, namesBackend: configuration.namesBackend)
        }
        if state.settingsAgreed, let settings = state.settings {
            let differences = request.differences(from: settings)
            guard differences.isEmpty else { throw StartFailure.contradiction(differences) }
            let isAlone = !ties.knowsOthers && !hasLostDatabase
            return offer(configuration.applyingBackend(to: settings, isAlone: isAlone), agreed: true)
        }
        do {
            return offer(try request.resolved(), agreed: false)
        } catch {
            throw StartFailure("\(error)", status: StartFailure.usage)
        }
    }

    /// The node's own state with new numbers reserved. Write it durably before the node starts: no number below the
    /// reservation is ever used twice.
    package func ownState(of nodeID: NodeID, vtepMAC: MACAddress) -> OwnState {
        var own = state.own ?? OwnState(nodeID: nodeID)
        own.nodeID = nodeID
        own.vtepMAC = vtepMAC
        own.sequenceReserved = published + Self.reservation
        own.incarnationReserved = published + Self.reservation
        return own
    }

    /// The highest number that an earlier instance may have published.
    private var published: UInt64 {
        state.own.map { max($0.sequenceReserved, $0.incarnationReserved, $0.record?.version.sequence ?? 0) } ?? 0
    }

    /// The node's record until the ledger starts.
    /// - Parameter hasIPv6: whether the kernel has it.
    package func firstRecord(
        of identity: LeaseLedger.Identity, on attachment: NetworkAttachment, hasIPv6: Bool, settings: NetworkSettings,
        vtepMAC: MACAddress, fingerprint: UInt64, software: String, cryptography: (any AccessCryptography)?
    ) -> NodeRecord {
        let previous = state.own?.record?.record
        let keys = keyRing.map { KeyRingState(keys: $0.access?.keys) ?? $0.state }
        // A site boots without its uplink, so the name is resolved later.
        let isNamed = configuration.publicName != nil && previous?.publicName == configuration.publicName
        let publicAddress = configuration.publicIP ?? (isNamed ? previous?.publicIP : nil)
        let publicIP = publicAddress ?? attachment.underlay.address
        var record = NodeRecord(
            nodeID: identity.nodeID, publicKey: identity.publicKey,
            version: RecordVersion(sequence: published, runNonce: 0), name: configuration.name,
            role: previous?.role ?? .member, fingerprint: fingerprint,
            endpoint: Endpoint(address: publicIP, port: configuration.bindPort), publicIP: publicIP,
            backend: settings.tunnels(vtepMAC: vtepMAC).first ?? .alloc,
            software: String(software.prefix(NodeRecord.maxSoftwareLength)), claim: state.own?.claim,
            pin: previous?.pin, security: keys.flatMap { cryptography?.security(holding: $0) })
        let addresses = OwnAddresses(
            attachment, configuration, publicAddress: publicAddress, overlay: settings.pool.network, hasIPv6: hasIPv6)
        record.endpoints = addresses.endpoints
        record.link = addresses.link
        if configuration.wantsIPv6 {
            record.hasIPv6 = true
            record.linkLocal = attachment.linkLocal
        }
        record.relaysPackets = configuration.relays && !configuration.isMetered
        record.instance = configuration.instance
        record.isMetered = configuration.isMetered
        record.contact = configuration.isMetered ? previous?.contact : nil
        record.publicName = configuration.publicName
        record.guestMark = previous?.guestMark ?? 0
        record.isBehindNAT = previous?.isBehindNAT == true && previous?.publicIP == publicIP
        return record
    }

    // MARK: The parts' first state

    var revocations: Set<Revocation> {
        Set(state.revocations.filter { StoredRevocation.decode($0.encoded) != nil }.map(\.revocation))
    }

    var absentPeers: Set<NodeID> { Set(state.peers.filter { $0.lastHeard != nil }.map(\.record.nodeID)) }

    /// The stored records that gossip gets without a check of their signatures.
    var unverifiedRecords: [NodeID: RecordVersion] {
        guard isKnown else { return [:] }
        return Dictionary(state.peers.map { ($0.record.nodeID, $0.record.version) }, uniquingKeysWith: { $1 })
    }

    func makeGossip(_ setup: NodeSetup, offer: SettingsOffer, paths: StoredPaths, signer: Signer, seed: UInt64)
        -> Gossip
    {
        let (request, token) = (configuration.request, configuration.token)
        var gossip = GossipConfiguration(
            identity: signer.identity, own: setup.firstRecord, reserved: published + Self.reservation,
            hint: state.own?.hint, pinned: configuration.pinnedSubnet, offer: offer,
            contradicts: { !request.differences(from: $0).isEmpty }, verifyRecord: signer.verifyRecord,
            verifyRevocation: signer.verifyRevocation, tunnels: { setup.tunnels($0) },
            hasSeeds: !configuration.seeds.isEmpty || configuration.discovers || hasLostDatabase,
            joinTimeout: joinTimeout, randomSeed: seed)
        gossip.verify = signer.verify
        gossip.objection = { setup.encryption.objection(to: $0, isCreating: $1)?.description }
        gossip.canEncrypt = setup.encryption.hasWireGuard
        gossip.hasHadPeer = offer.agreed && hasLostDatabase || !state.flannelLeases.isEmpty
        gossip.storedPaths = paths.endpoints
        gossip.movedPorts = paths.movedPorts
        let previous = previousSelf(of: signer.identity.nodeID)
        if let keyRing, let crypto = setup.cryptography {
            var stored = keyRing.access
            stored?.backupRoster = backupRoster
            gossip.access = AccessTracker(
                identity: signer.identity, name: configuration.name, crypto: crypto, stored: stored,
                invited: token?.invitation?.seed.map {
                    crypto.voucher(for: signer.identity.nodeID, invitationSeed: $0)
                },
                previous: previous?.identity)
            gossip.access?.hasNames = configuration.hasNames
        }
        // While it waits for approval, the machine goes on with its previous subnet, and its containers with their addresses.
        let isWaiting = gossip.access.map { $0.isOutside && !$0.hasNewInvitation } == true
        let predecessor = isWaiting ? previous?.record : nil
        if let subnet = predecessor?.claim?.subnet { gossip.hint = subnet }
        // An observer cannot be part of the encrypted cluster that it would create.
        let awaitsSeeds = configuration.isObserver && gossip.hasSeeds && setup.encryption.createsEncryptedCluster
        gossip.founding = token != nil || isManaged || awaitsSeeds ? .never : hasLostDatabase ? .afterTimeout : .freely
        if token != nil, !offer.agreed, var defaults = try? NetworkSettingsRequest().resolved() {
            defaults.isAutomatic = request.isAutomatic
            // No node of any release prefers this offer to its own.
            gossip.offer = SettingsOffer(settings: defaults, agreed: false, named: 0)
        }
        gossip.tokenSeeds = token?.seeds ?? []
        gossip.isObserver = configuration.isObserver
        gossip.reclaimAfter = configuration.reclaimAfter
        gossip.time = max(state.own?.clusterTime ?? .zero, state.peers.compactMap(\.lastHeard).max() ?? .zero)
        gossip.heldOutside = Set(state.flannelLeases.map(\.subnet))
        let isKnown = isKnown
        let members =
            (state.peers.filter { isKnown || signer.verifyRecord($0.record) }
            + disownedRecords.filter { signer.verifyRecord($0.record) })
            .filter { $0.record.nodeID != predecessor?.nodeID }
            .map { StoredMember(record: $0.record, incarnation: $0.incarnation, lastHeard: $0.lastHeard) }
        let revocations = state.revocations.compactMap { StoredRevocation.decode($0.encoded) }
        return Gossip(configuration: gossip, restored: members, revocations: revocations)
    }

    /// The machine that this disk has belonged to, if the stored roster does not list its present identity. The first
    /// start goes by the database's owner. Later ones go by the previous identity's file, or else by the name.
    private func previousSelf(of nodeID: NodeID) -> (identity: PreviousSelf, record: SignedRecord)? {
        guard let access = keyRing?.access, case let roster = access.unverifiedRoster, roster?.machines[nodeID] == nil
        else { return nil }
        // A disk that was moved twice also has an identity that was never a member.
        let records = (disownedRecords + state.peers).map(\.record).filter {
            roster == nil || roster?.machines[$0.nodeID] != nil
        }
        let owners = [previousOwner] + previousIdentities.map(\.nodeID)
        let byID = owners.compactMap { node in records.first { $0.nodeID == node } }.first
        guard let record = byID ?? records.first(where: { $0.record.name == configuration.name }) else { return nil }
        let identity = previousIdentities.first { $0.nodeID == record.nodeID }
        return (PreviousSelf(nodeID: record.nodeID, identity: identity), record)
    }

    /// Whether the stored state is this cluster's. If so, its records were verified before they were stored. Whether
    /// the disk has changed them since is checked after the start (`Node.verifyRestored`).
    private var isKnown: Bool { state.clusterID == clusterID && state.settingsAgreed }

    /// A node that lost its database knows no peer to ask. Its previous peers probe it every few seconds and know what it
    /// held, so it waits longer for them.
    private var joinTimeout: Duration {
        hasLostDatabase ? max(configuration.joinTimeout, .seconds(8)) : configuration.joinTimeout
    }
}

/// Signs for one node, and checks the signatures of its cluster.
package struct Signer: Sendable {
    package let identity: LeaseLedger.Identity
    let verifyRecord: @Sendable (SignedRecord) -> Bool
    let verifyRevocation: @Sendable (SignedRevocation) -> Bool
    let verify: SignatureCheck

    package init(
        identity: LeaseLedger.Identity, verifyRecord: @escaping @Sendable (SignedRecord) -> Bool,
        verifyRevocation: @escaping @Sendable (SignedRevocation) -> Bool, verify: @escaping SignatureCheck
    ) {
        self.identity = identity
        self.verifyRecord = verifyRecord
        self.verifyRevocation = verifyRevocation
        self.verify = verify
    }
}
