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
internal import Netlink
internal import Node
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
        var start = try await readStart(&session, previousOwner: earlier)
        let offer = try start.settingsOffer()
        let encryption = await encryptionPolicy(session, offer, start.ties)
        if offer.agreed, let objection = encryption.objection(to: offer.settings) { throw objection }
        // If the machine had another identity before (a clone's, perhaps), the device may have another machine's
        // address.
        let isAnother = retirement != nil || (earlier != nil && earlier != identity.nodeID)
        let vtepMAC = await vtepAddress(session, offer.settings, mayKeepDevice: !isAnother)
        let own = start.ownState(of: identity.nodeID, vtepMAC: vtepMAC)
        if session.writeFailure == nil {
            do {
                try await session.store.commitOwn(own)
                try await session.store.writePeers(session.disownedRecords)
            } catch {
                try session.continueReadOnly(error)
            }
        }
        session.state.own = own
        start.writeProblem = session.writeFailure.map { "\($0)" }
        let signer = identity.signer(clusterID: start.clusterID)
        let sealing = start.keyRing == nil ? nil : KeyRingSealing(identity: identity)
        let cryptography = sealing.map { NodeCryptography($0, clusterID: start.clusterID) }
        let hasIPv6 = IPFamily.inKernel.contains(.v6)
        let firstRecord = start.firstRecord(
            of: signer.identity, on: session.attachment, hasIPv6: hasIPv6, settings: offer.settings, vtepMAC: vtepMAC,
            fingerprint: MachineFingerprint.read(), software: Self.release, cryptography: cryptography)
        var setup = NodeSetup(
            warningOfKeyFile(session, in: start.clusterID), encryption: encryption, clusterID: start.clusterID,
            firstRecord: firstRecord, vtepMAC: vtepMAC)
        setup.cryptography = cryptography
        setup.wireGuard = await wireGuard(of: identity, session, offer.settings)
        setup.clientGateway = clientGateway(of: identity)
        setup.storePath = session.store.path
        setup.hasNewIdentity = isAnother
        setup.hasKernelIPv6 = hasIPv6
        let services = ServiceManager()
        setup.isService = services.isPresent
        let hooks = configuration.hooks.map { HookRunner(directory: HookDirectory(path: $0), log: log) }
        let context = DaemonContext(
            setup: setup, log: log, store: session.store, dataplane: session.worker, firewall: session.firewall,
            transport: Transport(
                socket: socket, loop: loop, sealer: DatagramSealer(ring: start.keyRing?.state.ring), log: log),
            services: services, names: NameWorker(configuration),
            inspector: MachineInspector(setup, keysAtStart: session.keyFile?.keys),
            publish: { event in
                control.publish(event)
                hooks?.handle(event)
            })
        // A joining node learns the cluster's settings later (`Node.Effect.checkConflicts`).
        if offer.agreed || seeds.isEmpty && !configuration.discovers {
            let isEncrypted = !offer.agreed && !session.hasLostDatabase && encryption.createsEncryptedCluster
            let conflict = await context.conflict(
                of: isEncrypted ? offer.settings.encrypted : offer.settings, isMember: offer.agreed,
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
        let node = Node(
            setup, from: start, offer: offer, signer: signer, attachment: session.attachment,
            inheriting: context.inheritance(over: session.attachment.underlay, from: start, guests: guests),
            seed: .random(in: .min ... .max), at: BootClock().now)
        let daemon = Daemon(node, context: context)
        control.serve(daemon)
        daemon.startThreads(requester: await session.worker.requester)
        return daemon
    }

    /// Adds the keys and a managed cluster's other files to what the store holds.
    private func readStart(_ session: inout Session, previousOwner: NodeID?) async throws(StartFailure) -> NodeStart {
        let keyRing = try await prepareKeys(&session)
        var start = NodeStart(configuration, state: session.state, keyRing: keyRing)
        start.disownedRecords = session.disownedRecords
        start.hasLostDatabase = session.hasLostDatabase
        start.previousOwner = previousOwner
        guard start.isManaged else { return start }
        start.backupRoster = (try? KeysFile.backupRoster(in: configuration.stateDirectory).read()) ?? []
        start.previousIdentities = IdentityFile(stateDirectory: configuration.stateDirectory).cloned.compactMap {
            NodeIdentity(privateKeyBytes: $0.privateKey)?.forLedger(clusterID: start.clusterID)
        }
        return start
    }

    private func wireGuard(of identity: NodeIdentity, _ session: Session, _ settings: NetworkSettings) async
        -> NodeSetup.WireGuard?
    {
        guard let key = WireGuardKey(identity: identity) else { return nil }
        let hidesPort = configuration.sharesPort && FirewallCommand.isAvailable
        let hiddenPort = hidesPort ? await session.worker.hiddenWireGuardPort(configuration, settings) : nil
        return NodeSetup.WireGuard(
            privateKey: key.privateKey, publicKey: key.publicKey, port: hiddenPort ?? configuration.wireGuardPort,
            sharesPort: hiddenPort != nil && TrafficRules.mayRewritePackets)
    }

    private func clientGateway(of identity: NodeIdentity) -> ClientGateway {
        let key = WireGuardKey(forClientsOf: identity)
        return ClientGateway(
            instance: configuration.instance, port: configuration.clientPort, privateKey: key?.privateKey ?? [],
            publicKey: key?.publicKey ?? [])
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

    private func encryptionPolicy(_ session: Session, _ offer: SettingsOffer, _ ties: ClusterTies) async
        -> EncryptionPolicy
    {
        let policy = EncryptionPolicy(
            configuration, address: session.attachment.underlay.address,
            isNew: !offer.agreed && !session.hasLostDatabase, ties: ties, hasWireGuard: WireGuardOptions.isSupported)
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
}

extension NodeIdentity {
    fileprivate func signer(clusterID: UInt64) -> Signer {
        Signer(
            identity: forLedger(clusterID: clusterID), verifyRecord: { Self.verify($0, clusterID: clusterID) },
            verifyRevocation: { Self.verify($0, clusterID: clusterID) },
            verify: { Self.verify($0, of: $1, by: $2, clusterID: clusterID) })
    }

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
        if let file = session.keyFile, state.map({ file.followsRotation(of: $0, in: known) }) != true,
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
