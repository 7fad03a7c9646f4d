internal import Access
internal import Addressing
internal import Dataplane
internal import Formats
internal import Glibc
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import POSIX
internal import Routing
internal import Settings
internal import StateFiles

/// State that survives a change of identity within one process.
struct Session: Sendable {
    let keyFile: KeyFile.Contents?
    /// Why --key-file cannot be read.
    let keyFileError: KeyFileError?
    let store: StoreWriter
    let worker: DataplaneWorker
    let firewall: FirewallWorker
    var attachment: NetworkAttachment
    var state: StoredState
    /// Why the store cannot be written now.
    var writeFailure: StoreError?
    /// Peers' records that the store held as its own node's.
    var disownedRecords: [StoredPeer] = []
    /// Whether the node has an identity but no state of its own: it lost its database.
    var hasLostDatabase = false
}

extension Launcher {
    /// Creates a daemon from the identity, keys, reserved numbers and peers on the disk.
    func prepare(
        _ session: inout Session, _ socket: UDPSocket, _ loop: EventLoop, _ control: ControlFeed,
        retiring retirement: IdentityFile.Retirement?
    ) async throws(StartFailure) -> Daemon {
        let earlier = session.state.own.flatMap { $0.hasNoOwner ? nil : $0.nodeID }
        let identity = try loadIdentity(&session, retiring: retirement)
        let keyRing = try await prepareKeys(&session)
        let clusterID = keyRing?.clusterID ?? ClusterKey.insecureClusterID
        let keySealing = KeyRingSealing(identity: identity)
        let fingerprint = MachineFingerprint.read()
        let ties = ClusterTies(session.state, keys: keyRing)
        let settings = try startSettings(session, ties)
        let encryption = await encryptionPolicy(session, settings, ties)
        if settings.agreed, let objection = encryption.objection(to: settings.settings) { throw objection }
        // If the machine had another identity before (a clone's, perhaps), the device may have another machine's
        // address.
        let isAnother = retirement != nil || (earlier != nil && earlier != identity.nodeID)
        let vtepMAC = await vtepAddress(session, settings.settings, mayKeepDevice: !isAnother)
        var own = session.state.own ?? OwnState(nodeID: identity.nodeID)
        own.nodeID = identity.nodeID
        own.vtepMAC = vtepMAC
        let published = max(own.sequenceReserved, own.incarnationReserved, own.record?.version.sequence ?? 0)
        let reserved = published + 1 << 16
        own.sequenceReserved = reserved
        own.incarnationReserved = reserved
        if session.writeFailure == nil {
            do {
                // Reserve numbers durably before using them: no number below the reservation is ever used twice.
                try await session.store.commitOwn(own)
                try await session.store.writePeers(session.disownedRecords)
            } catch {
                try session.continueReadOnly(error)
            }
        }
        session.state.own = own
        let hooks = configuration.hooks.map { HookRunner(directory: HookDirectory(path: $0), log: log) }
        let hidesPort = configuration.sharesPort && FirewallCommand.isAvailable
        let hiddenPort = hidesPort ? await session.worker.hiddenWireGuardPort(configuration, settings.settings) : nil
        let pathsFile = PathsFile(besideDatabase: session.store.path)
        let context = DaemonContext(
            configuration: warningOfKeyFile(session, in: clusterID), encryption: encryption, log: log,
            clusterID: clusterID, keyRing: keyRing, keyFileKeys: session.keyFile?.keys, keySealing: keySealing,
            seeds: seeds, vtepMAC: vtepMAC, wireGuardKey: WireGuardKey(identity: identity),
            clientKey: WireGuardKey(forClientsOf: identity),
            wireGuardPort: hiddenPort ?? configuration.wireGuardPort,
            sharesPort: hiddenPort != nil && TrafficRules.mayRewritePackets, hasNewIdentity: isAnother,
            firstRecord: firstRecord(
                identity, own, session, settings.settings, vtepMAC, fingerprint, sequence: published,
                security: keyRing.flatMap { keyRing in
                    keySealing.map { $0.shown(holding: KeyRingState(keys: keyRing.access?.keys) ?? keyRing.state) }
                }),
            storePath: session.store.path, store: session.store, dataplane: session.worker,
            firewall: session.firewall, flannelLeases: session.state.flannelLeases,
            transport: Transport(
                socket: socket, loop: loop, sealer: DatagramSealer(ring: keyRing?.state.ring), log: log),
            services: ServiceManager(), names: NameWorker(configuration),
            publish: { event in
                control.publish(event)
                hooks?.handle(event)
            },
            storedRevocations: Set(
                session.state.revocations.filter { StoredRevocation.decode($0.encoded) != nil }.map(\.revocation)),
            storedAbsences: Set(session.state.peers.filter { $0.lastHeard != nil }.map(\.record.nodeID)),
            storedPaths: StoredPaths(
                endpoints: pathsFile.read(), neighbours: pathsFile.readNeighbours(),
                movedPorts: pathsFile.readMovedPorts()),
            unverified: isKnown(session.state, clusterID)
                ? Dictionary(
                    session.state.peers.map { ($0.record.nodeID, $0.record.version) }, uniquingKeysWith: { $1 }) : [:])
        // A joining node learns the cluster's settings later (`Daemon.settled`).
        if settings.agreed || seeds.isEmpty && !configuration.discovers {
            let isEncrypted = !settings.agreed && !session.hasLostDatabase && encryption.createsEncryptedCluster
            let conflict = await context.conflict(
                of: isEncrypted ? settings.settings.encrypted : settings.settings, isMember: settings.agreed,
                underlay: session.attachment.underlay)
            if let conflict {
                throw conflict
            }
        }
        var options = encryption.options
        if configuration.choosesInterface { options.interface = session.attachment.underlay.name }
        await session.store.save(options)
        let guests = await session.store.readGuests()
        if let problem = guests.problem { log.error(problem, id: "guests-unreadable") }
        let gossip = makeGossip(context, session, identity, settings, reserved: reserved, earlier: earlier)
        let daemon = Daemon(
            context: context, gossip: gossip, own: own, attachment: session.attachment, guests: guests,
            writeFailure: session.writeFailure)
        if keyRing?.access != nil { await daemon.useRosterKeys() }
        control.serve(daemon)
        daemon.startThreads(requester: await session.worker.requester)
        return daemon
    }

    /// The configuration, with a warning if the key file is unreadable or would put new machines into another cluster.
    private func warningOfKeyFile(_ session: Session, in clusterID: UInt64) -> FeltdConfiguration {
        var problem = session.keyFileError?.description
        if let named = session.keyFile?.clusterID, named != clusterID {
            problem =
                "names cluster \(named.hexadecimal), but this node stays in its own; write `# cluster \(clusterID.hexadecimal)`"
        }
        guard let problem else { return configuration }
        let warning = ConfigurationError(Setting.keyFile.flag, problem)
        log.warning("\(warning)", id: "setting-tolerated")
        var warned = configuration
        warned.warnings.append(warning)
        return warned
    }

    /// The agreed settings from the store. If there are none, those that the operator asks for.
    private func startSettings(_ session: Session, _ ties: ClusterTies) throws(StartFailure) -> SettingsOffer {
        let request = configuration.request
        func offer(_ settings: NetworkSettings, agreed: Bool) -> SettingsOffer {
            SettingsOffer(
                settings: settings, agreed: agreed, named: request.named, namesBackend: configuration.namesBackend)
        }
        if session.state.settingsAgreed, let settings = session.state.settings {
            let differences = request.differences(from: settings)
            guard differences.isEmpty else { throw StartFailure.contradiction(differences) }
            let isAlone = !ties.knowsOthers && !session.hasLostDatabase
            return offer(configuration.applyingBackend(to: settings, isAlone: isAlone), agreed: true)
        }
        do {
            return offer(try request.resolved(), agreed: false)
        } catch {
            throw StartFailure("\(error)", status: StartFailure.usage)
        }
    }

    private func encryptionPolicy(_ session: Session, _ offer: SettingsOffer, _ ties: ClusterTies) async
        -> EncryptionPolicy
    {
        let policy = EncryptionPolicy(
            configuration, address: session.attachment.underlay.address,
            isNew: !offer.agreed && !session.hasLostDatabase, ties: ties)
        // A machine that has no peer yet may still end up in a VXLAN cluster.
        guard offer.settings.isPlainVXLAN || !ties.knowsOthers else { return policy }
        let device = configuration.device ?? offer.settings.deviceName
        let isBoot = await session.worker.existingVTEPAddress(device) == nil
        let wireGuardDevice = configuration.instance.wireGuardDevice
        let isTaken = session.state.own?.record?.record.wireGuard == nil && if_nametoindex(wireGuardDevice) != 0
        let (configuration, file) = (configuration, OptionsFile(besideDatabase: session.store.path))
        return await Threads.run {
            policy.consideringVXLAN(previous: file.read(), isBoot: isBoot) {
                // Without nft, WireGuard would need port 51820, which a VPN may have.
                guard !isTaken, FirewallCommand.isAvailable else { return true }
                let named = try? NamedInterfaces(managesFirewalld: configuration.keepsRuntimeRules)
                return named?.distinguish(device, from: wireGuardDevice) ?? true
            }
        }
    }

    /// The address from the store; otherwise that of an existing device, unless another machine has it too; otherwise a
    /// new one.
    private func vtepAddress(_ session: Session, _ settings: NetworkSettings, mayKeepDevice: Bool) async -> MACAddress {
        if let stored = session.state.own?.vtepMAC { return stored }
        let name = configuration.device ?? settings.deviceName
        if mayKeepDevice, let existing = await session.worker.existingVTEPAddress(name), existing.isUnicast {
            return existing
        }
        return MACAddress(locallyAdministered: UInt64.random(in: .min ... .max))
    }

    private func firstRecord(
        _ identity: NodeIdentity, _ own: OwnState, _ session: Session, _ settings: NetworkSettings,
        _ vtepMAC: MACAddress, _ fingerprint: UInt64, sequence: UInt64, security: NodeSecurity?
    ) -> NodeRecord {
        let previous = own.record?.record
        // A site boots without its uplink, so the name is resolved later.
        let isNamed = configuration.publicName != nil && previous?.publicName == configuration.publicName
        let publicAddress = configuration.publicIP ?? (isNamed ? previous?.publicIP : nil)
        let publicIP = publicAddress ?? session.attachment.underlay.address
        var record = NodeRecord(
            nodeID: identity.nodeID, publicKey: identity.publicKey,
            version: RecordVersion(sequence: sequence, runNonce: 0), name: configuration.name,
            role: own.record?.record.role ?? .member, fingerprint: fingerprint,
            endpoint: Endpoint(address: publicIP, port: configuration.bindPort), publicIP: publicIP,
            backend: settings.tunnels(vtepMAC: vtepMAC).first ?? .alloc,
            software: String(Self.release.prefix(NodeRecord.maxSoftwareLength)), claim: own.claim,
            pin: own.record?.record.pin, security: security)
        let addresses = OwnAddresses(
            session.attachment, configuration, publicAddress: publicAddress, overlay: settings.pool.network)
        record.endpoints = addresses.endpoints
        record.link = addresses.link
        if configuration.wantsIPv6 {
            record.hasIPv6 = true
            record.linkLocal = session.attachment.linkLocal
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

    private func makeGossip(
        _ context: DaemonContext, _ session: Session, _ identity: NodeIdentity, _ offer: SettingsOffer,
        reserved: UInt64, earlier: NodeID?
    ) -> Gossip {
        let state = session.state
        let (clusterID, request) = (context.clusterID, configuration.request)
        let ledgerIdentity = identity.forLedger(clusterID: clusterID)
        var gossipConfiguration = GossipConfiguration(
            identity: ledgerIdentity, own: context.firstRecord, reserved: reserved, hint: state.own?.hint,
            pinned: configuration.pinnedSubnet, offer: offer, contradicts: { !request.differences(from: $0).isEmpty },
            verifyRecord: { NodeIdentity.verify($0, clusterID: clusterID) },
            verifyRevocation: { NodeIdentity.verify($0, clusterID: clusterID) },
            tunnels: { context.tunnels($0) },
            hasSeeds: !context.seeds.isEmpty || configuration.discovers || session.hasLostDatabase,
            joinTimeout: joinTimeout(session), randomSeed: UInt64.random(in: .min ... .max))
        gossipConfiguration.verify = { signature, bytes, publicKey in
            NodeIdentity.verify(signature, of: bytes, by: publicKey, clusterID: clusterID)
        }
        gossipConfiguration.objection = { context.encryption.objection(to: $0, isCreating: $1)?.description }
        gossipConfiguration.canEncrypt = context.encryption.hasWireGuard
        gossipConfiguration.hasHadPeer = offer.agreed && session.hasLostDatabase || !state.flannelLeases.isEmpty
        gossipConfiguration.storedPaths = context.storedPaths.endpoints
        gossipConfiguration.movedPorts = context.storedPaths.movedPorts
        let previous = previousSelf(session, context, earlier: earlier)
        if let file = context.keyRing, let crypto = context.cryptography {
            var stored = file.access
            stored?.backupRoster = (try? KeysFile.backupRoster(in: configuration.stateDirectory).read()) ?? []
            gossipConfiguration.access = AccessTracker(
                identity: ledgerIdentity, name: configuration.name, crypto: crypto, stored: stored,
                invited: token?.invitation?.seed.map { crypto.voucher(for: identity.nodeID, invitationSeed: $0) },
                previous: previous?.identity)
            gossipConfiguration.access?.hasNames = configuration.hasNames
        }
        // While it waits for approval, the machine goes on with its previous subnet, and its containers with their addresses.
        let isWaiting = gossipConfiguration.access.map { $0.isOutside && !$0.hasNewInvitation } == true
        let predecessor = isWaiting ? previous?.record : nil
        if let subnet = predecessor?.claim?.subnet { gossipConfiguration.hint = subnet }
        gossipConfiguration.founding =
            token != nil || context.keyRing?.access != nil ? .never : session.hasLostDatabase ? .afterTimeout : .freely
        if token != nil, !offer.agreed, var defaults = try? NetworkSettingsRequest().resolved() {
            defaults.isAutomatic = request.isAutomatic
            // No node of any release prefers this offer to its own.
            gossipConfiguration.offer = SettingsOffer(settings: defaults, agreed: false, named: 0)
        }
        gossipConfiguration.tokenSeeds = token?.seeds ?? []
        gossipConfiguration.isObserver = configuration.isObserver
        gossipConfiguration.reclaimAfter = configuration.reclaimAfter
        gossipConfiguration.time = max(
            state.own?.clusterTime ?? .zero, state.peers.compactMap(\.lastHeard).max() ?? .zero)
        gossipConfiguration.heldOutside = Set(state.flannelLeases.map(\.subnet))
        let isKnown = isKnown(state, clusterID)
        let members =
            (state.peers.filter { isKnown || NodeIdentity.verify($0.record, clusterID: clusterID) }
            + session.disownedRecords.filter { NodeIdentity.verify($0.record, clusterID: clusterID) })
            .filter { $0.record.nodeID != predecessor?.nodeID }
            .map { StoredMember(record: $0.record, incarnation: $0.incarnation, lastHeard: $0.lastHeard) }
        let revocations = state.revocations.compactMap { StoredRevocation.decode($0.encoded) }
        return Gossip(configuration: gossipConfiguration, restored: members, revocations: revocations)
    }

    /// The machine that this disk has belonged to, if the stored roster does not list its present identity.
    /// - Parameter earlier: the owner of the database at this start. Later starts go by the previous identity's file, or
    ///   else by the name.
    private func previousSelf(
        _ session: Session, _ context: DaemonContext, earlier: NodeID?
    ) -> (identity: PreviousSelf, record: SignedRecord)? {
        guard let access = context.keyRing?.access, case let roster = access.unverifiedRoster,
            roster?.machines[context.firstRecord.nodeID] == nil
        else { return nil }
        let kept = IdentityFile(stateDirectory: configuration.stateDirectory).cloned.compactMap {
            NodeIdentity(privateKeyBytes: $0.privateKey)
        }
        // A disk that was moved twice also has an identity that was never a member.
        let records = (session.disownedRecords + session.state.peers).map(\.record).filter {
            roster == nil || roster?.machines[$0.nodeID] != nil
        }
        let byID = ([earlier] + kept.map(\.nodeID)).compactMap { node in records.first { $0.nodeID == node } }.first
        guard let record = byID ?? records.first(where: { $0.record.name == configuration.name }) else { return nil }
        let identity = kept.first { $0.nodeID == record.nodeID }?.forLedger(clusterID: context.clusterID)
        return (PreviousSelf(nodeID: record.nodeID, identity: identity), record)
    }

    /// Whether the stored state is this cluster's. If so, its records were verified before they were stored. Whether
    /// the disk has changed them since is checked after the start (`Daemon.verifyRestored`).
    private func isKnown(_ state: StoredState, _ clusterID: UInt64) -> Bool {
        state.clusterID == clusterID && state.settingsAgreed
    }

    /// A node that lost its database knows no peer to ask. Its previous peers probe it every few seconds and know what it
    /// held, so it waits longer for them.
    private func joinTimeout(_ session: Session) -> Duration {
        session.hasLostDatabase ? max(configuration.joinTimeout, .seconds(8)) : configuration.joinTimeout
    }
}

extension NodeIdentity {
    fileprivate func forLedger(clusterID: UInt64) -> LeaseLedger.Identity {
        LeaseLedger.Identity(
            clusterID: clusterID, nodeID: nodeID, publicKey: publicKey, runNonce: UInt64.random(in: 1 ... .max),
            sign: { sign($0, clusterID: clusterID) })
    }
}

extension Session {
    /// The anchor of the managed cluster to which the database belongs. It is read from the records, because a backup
    /// has no keys and no roster.
    fileprivate var anchor: NodeID? {
        let records = [state.own?.record] + (disownedRecords + state.peers).map(\.record)
        return records.lazy.compactMap { $0?.record.access?.stamp?.anchor }.first
    }

    /// Whether the machine has had a peer. Without its database, it may have.
    fileprivate var hasHadPeer: Bool {
        hasLostDatabase || !state.peers.isEmpty || !state.revocations.isEmpty || !disownedRecords.isEmpty
    }

    /// Waits if the disk may accept writes later. Any other failure ends the start.
    mutating func continueReadOnly(_ error: any Error) throws(StartFailure) {
        guard let error = error as? StoreError, error.isPassing else { throw StartFailure("\(error)") }
        writeFailure = error
    }
}

/// Where a node's keys come from.
extension Launcher {
    /// The ring as this node last knew it, or else that of the key file, with the token's key; otherwise a new
    /// ring. Nil for an insecure cluster. The cluster's identity is stored with the ring because it derives from the
    /// cluster's first key, which may have been removed.
    func prepareKeys(_ session: inout Session) async throws(StartFailure) -> KeyRingFile? {
        if configuration.insecure {
            guard session.anchor == nil, (try? KeyRingFile.read(in: configuration.stateDirectory))?.access == nil else {
                throw StartFailure(
                    "--insecure: \(shownPath(configuration.stateDirectory)) belongs to a managed cluster, which would lose "
                        + "its roster and rules; leave the flag out, or give another --state-dir",
                    status: StartFailure.usage)
            }
            return nil
        }
        let stored = try await storedKeys(session)
        let known = stored?.clusterID ?? session.state.clusterID
        if let token, let known, known != token.clusterID { throw .otherCluster }
        if let managed = try managedKeys(stored, session) { return managed }
        // A database of format 1 holds the keys itself.
        var state =
            stored?.state ?? KeyRing(session.state.keys.compactMap { ClusterKey(bytes: $0) }).map(KeyRingState.init)
        let digest = stored?.fileDigest ?? KeyRingFile.noFile
        var clusterID = known ?? token?.clusterID
        if let file = session.keyFile,
            file.isUsed(
                after: state == nil ? nil : digest, in: known, hasHadPeer: session.hasHadPeer,
                tokenCluster: token?.clusterID)
        {
            state = KeyRingState(file.keys)
            if clusterID == nil || !session.hasHadPeer { clusterID = file.cluster }
        }
        try applyToken(&state)
        let ring: KeyRingState
        if let state { ring = state } else { ring = try newRing() }
        let settled = KeyRingFile(
            clusterID: clusterID ?? ring.ring.oldest.clusterID,
            fileDigest: session.keyFile.map { KeyRingFile.digest(of: $0.keys) } ?? digest, state: ring)
        do {
            if settled != stored {
                try await session.store.saveKeyRing(settled.encoded, in: configuration.stateDirectory)
            }
            if !session.state.keys.isEmpty { try await session.store.saveKeys([]) }
        } catch {
            try session.continueReadOnly(error)
        }
        return settled
    }

    /// Reads the keys, and makes the file and its copy equal again if they differ.
    private func storedKeys(_ session: Session) async throws(StartFailure) -> KeyRingFile? {
        let directory = configuration.stateDirectory
        let found: KeyRingFile.Found?
        do { found = try KeyRingFile.find(in: directory, of: session.state.clusterID) } catch {
            throw StartFailure(error)
        }
        guard let found else { return nil }
        if found.isFromCopy {
            log.error("\(KeyRingFile.path(in: directory)) is damaged or lost; using its copy", id: "keys-from-copy")
        }
        if found.isFromCopy || (try? KeysFile.copy(in: directory).read()) != found.bytes {
            // If the disk refuses, the next start tries again.
            try? await session.store.saveKeyRing(found.bytes, in: directory)
        }
        return found.ring
    }

    /// Returns the keys of a managed cluster, or nil if the cluster is open as far as this machine knows. Writes
    /// nothing: a refused invitation leaves no trace.
    private func managedKeys(_ stored: KeyRingFile?, _ session: Session) throws(StartFailure) -> KeyRingFile? {
        func outside(_ clusterID: UInt64, door: ClusterKey, anchor: NodeID) -> KeyRingFile {
            var file = KeyRingFile(clusterID: clusterID, state: KeyRingState(KeyRing(sealing: door)))
            file.access = AccessState(anchor: anchor)
            return file
        }
        if let token, let anchor = token.invitation?.anchor, anchor != stored?.access?.anchor {
            return outside(token.clusterID, door: token.key, anchor: anchor)
        }
        if stored?.access != nil { return stored }
        // The file is lost or from before the roster. With the door key alone, the node would trust removed machines.
        guard let anchor = session.anchor else { return nil }
        guard let door = stored?.state.ring.sealing ?? token?.key ?? session.keyFile?.keys.sealing,
            let clusterID = stored?.clusterID ?? session.state.clusterID
        else {
            throw StartFailure(
                "\(shownPath(KeyRingFile.path(in: configuration.stateDirectory))) is missing, and with it the roster of this "
                    + "managed cluster; put it back, or run the recovery line or any join line of this cluster, and if this "
                    + "was the admin, then `leasectl access recover -`",
                status: StartFailure.usage)
        }
        return outside(clusterID, door: door, anchor: anchor)
    }

    private func applyToken(_ state: inout KeyRingState?) throws(StartFailure) {
        guard let token else { return }
        guard var ring = state else {
            state = KeyRingState(KeyRing(sealing: token.key))
            return
        }
        if !ring.join(with: token.key) {
            log.warning(
                "the token in --join carries key \(token.key.id), which was removed from the cluster; it is not used",
                id: "token-outdated")
        }
        state = ring
    }

    private func newRing() throws(StartFailure) -> KeyRingState {
        guard seeds.isEmpty else {
            throw StartFailure(
                "--join names a host but no key: pass the token that `leasectl token` prints on a member (or on the admin), "
                    + "or the cluster's key with --key-file, or --insecure for a cluster without one",
                status: StartFailure.usage)
        }
        log.notice("made a new cluster key; `leasectl token` prints what others join with", id: "key-made")
        return KeyRingState(KeyRing(sealing: ClusterKey()))
    }

    private var token: JoinToken? { configuration.token }
    private var seeds: [HostPort] { configuration.seeds }
}
