internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import LeaseStore
package import Logging
internal import Netlink
package import Node
internal import POSIX
package import Settings

/// Creates a daemon from its configuration and runs it.
package struct Launcher: Sendable {
    let configuration: FeltdConfiguration
    let log: Logger

    package static var release: String { ControlProtocol.release }

    package init(configuration: FeltdConfiguration, log: Logger) {
        var configuration = configuration
        if configuration.wantsIPv6, let problem = IPFamily.ipv6Problem {
            configuration.wantsIPv6 = false
            configuration.warnings.append(ConfigurationError("--ipv6", problem))
        }
        self.configuration = configuration
        self.log = log
    }

    /// Runs until a signal or a failure ends it.
    package func run() async throws(StartFailure) {
        let stop = StopSignal()
        SignalWaiter.wait { signal in
            if signal != SIGHUP { stop.raise() }
        }
        let notifier = StartupNotifier(ServiceManager())
        for warning in configuration.warnings { log.warning("\(warning)", id: "setting-tolerated") }
        for sentence in configuration.leftOut { log.notice(sentence, id: "setting-left-out") }
        try checkPrivileges()
        let (keyFile, keyFileError) = try readKeyFile()
        let control = ControlFeed()
        defer { control.stop() }
        // The socket answers from the start, even if the disk does not. If another feltd runs with the same
        // directories, the store's message is more exact.
        let socketFailure: StartFailure?
        do {
            try control.open(configuration, log: log)
            socketFailure = nil
        } catch {
            socketFailure = error
        }
        // Before the store is opened, so that a unit that restarts without an interface does not wear out the disk.
        let worker = DataplaneWorker(request: configuration.underlayRequest)
        let attachment = try await awaitUnderlay(worker, control, stop)
        guard let attachment else { return }
        control.wait(for: ControlProtocol.disk)
        let objection = await Threads.run { configuration.objectionToFirstStart(at: attachment.underlay.address) }
        if let objection { throw objection }
        let store = try await Threads.run { Result { () throws(StartFailure) in try openStore() } }.get()
        if let socketFailure { throw socketFailure }
        var session = Session(
            keyFile: keyFile, keyFileError: keyFileError, store: store.writer, worker: worker,
            firewall: FirewallWorker(configuration), attachment: attachment, state: store.state,
            writeFailure: store.problem)
        let socket = try bind(over: attachment.underlay)
        guard let loop = EventLoop(socket: socket) else { throw StartFailure("no file descriptors are left") }
        loop.start()
        var retirement: IdentityFile.Retirement?
        while true {
            let daemon = try await prepare(&session, socket, loop, control, retiring: retirement)
            retirement = nil
            stop.onRaise { Task { await daemon.stop() } }
            notifier.handOver()
            let end = await daemon.run()
            // The machine may have moved to another network in the meantime.
            session.attachment = await daemon.node.attachment
            switch end {
            case .node(.stopped): return
            case .node(.failed(let failure)): throw failure
            case .node(.newIdentity): retirement = .cloned
            case .storeRecovered(let state):
                session.state = state
                session.writeFailure = nil
            }
        }
    }

    // MARK: Steps

    private func checkPrivileges() throws(StartFailure) {
        guard configuration.request.backend?.carriesPackets != false, !NetlinkSocket.mayChangeNetwork else { return }
        throw StartFailure("feltd changes routes and devices: run it as root or grant it CAP_NET_ADMIN")
    }

    /// Only a machine without keys needs the file.
    private func readKeyFile() throws(StartFailure) -> (KeyFile.Contents?, KeyFileError?) {
        guard let path = configuration.keyFile else { return (nil, nil) }
        do {
            return (try KeyFile(path: path).load(), nil)
        } catch {
            if (try? KeyRingFile.read(in: configuration.stateDirectory)) != nil { return (nil, error) }
            throw StartFailure("--key-file: \(error)", status: StartFailure.usage)
        }
    }

    private func openStore() throws(StartFailure) -> OpenedStore {
        let directory = configuration.stateDirectory
        try leavePreviousCluster()
        do {
            let store = try LeaseStore(stateDirectory: directory)
            if case .openedFresh(let setAside) = store.opening {
                log.error(
                    "\(setAside); missing records come from the peers", id: "store-set-aside",
                    ["path": setAside.keptAs])
            }
            let state = try store.load()
            logSkippedRows(state)
            return OpenedStore(
                writer: StoreWriter(store, stateDirectory: directory, log: log), state: state, problem: nil)
        } catch {
            // The disk accepts no writes now. Its contents can still be read, and the node sends nothing until it can
            // write.
            let reader = LeaseStoreReader(stateDirectory: directory)
            guard error.isPassing, reader.daemonPresence == .down,
                let state = try? reader.readAll()
            else {
                let words = error.isTaken ? ", or give this one another --state-dir" : ""
                throw StartFailure("\(error)\(words)", status: error.needsOperator ? StartFailure.usage : 1)
            }
            logSkippedRows(state)
            let writer = StoreWriter(stateDirectory: directory, database: reader.path, log: log)
            return OpenedStore(writer: writer, state: state, problem: error)
        }
    }

    private func logSkippedRows(_ state: StoredState) {
        for row in state.skipped { log.warning("ignored in the store: \(row)", id: "store-row-skipped") }
    }

    private struct OpenedStore: Sendable {
        let writer: StoreWriter
        let state: StoredState
        /// Why the store cannot be written now.
        let problem: StoreError?
    }

    private func bind(over underlay: Underlay) throws(StartFailure) -> UDPSocket {
        do {
            return try UDPSocket(binding: configuration.listeningEndpoint(over: underlay))
        } catch {
            throw StartFailure("\(error)", status: error.isPortTaken ? StartFailure.usage : 1)
        }
    }

    /// Waits for problems that may resolve themselves: an edge machine may boot before its network is up. But at a
    /// node's first start, an interface that does not exist is more often misspelt than late.
    private func awaitUnderlay(
        _ worker: DataplaneWorker, _ control: ControlFeed, _ stop: StopSignal
    ) async throws(StartFailure) -> NetworkAttachment? {
        var hasSaid = false
        var knowsPeers = false
        var kept: AnyIPAddress?
        var hasRecalled = false
        // At boot, router advertisements often come before DHCP's answer.
        let awaitsIPv4Until = ContinuousClock.now + .seconds(30)
        // The rules that are loaded at boot list no bridge, and would cut local virtual machines off meanwhile.
        let bridges = TrustedBridges()
        let bootRules = BootRules(path: StateDirectory(configuration.stateDirectory)[.bootRules])
        var lastUnderlay: AnyIPAddress?
        func pause() async {
            if lastUnderlay == nil { lastUnderlay = await storedUnderlay(evenWithoutPeers: true) }
            await Threads.run { [instance = configuration.instance, lastUnderlay] in
                bootRules.restoreIfLost()
                bridges.update(in: bootRules.read(), of: instance, underlay: lastUnderlay)
            }
            try? await Task.sleep(for: .milliseconds(500))
        }
        while true {
            switch await worker.attachment(keeping: kept) {
            case .success(let attachment)
            where (attachment.hasChoice || attachment.underlay.address.family == .v6 || !attachment.routesIPv4)
                && !hasRecalled:
                hasRecalled = true
                control.wait(for: ControlProtocol.disk)
                kept = await storedUnderlay()
            case .success(let attachment)
            where attachment.underlay.address.family == .v6 && kept?.family == .v4
                && configuration.underlayRequest.publicIP == nil && .now < awaitsIPv4Until:
                control.wait(for: "an IPv4 address, which this machine had before")
                await pause()
                if stop.isRaised { return nil }
            case .success(let attachment):
                let underlay = attachment.underlay
                log.info(
                    "the underlay is \(underlay.name) \(underlay.address)", id: "underlay",
                    ["interface": underlay.name, "address": "\(underlay.address)", "mtu": "\(underlay.mtu)"])
                try configuration.check(underlay, isNew: configuration.wantsIPv6 ? await !hasRunBefore : false)
                return attachment
            case .failure(.noDefaultRoute) where !knowsPeers:
                knowsPeers = true
                control.wait(for: ControlProtocol.disk)
                kept = await storedUnderlay()
                await worker.prefer(wayTo: storedPeers() + resolvedSeeds())
            case .failure(let error):
                guard error.isPassing else { throw StartFailure("\(error)") }
                if case .notFound = error, !hasSaid {
                    control.wait(for: ControlProtocol.disk)
                    guard await hasRunBefore else { throw StartFailure("\(error)") }
                }
                if !hasSaid { log.warning("\(error); waiting for the network", id: "underlay-waiting") }
                hasSaid = true
                control.wait(for: "the network: \(error)")
                await pause()
                if stop.isRaised { return nil }
            }
        }
    }

    /// Whether this node has a database.
    private var hasRunBefore: Bool {
        get async {
            let database = LeaseStoreReader(stateDirectory: configuration.stateDirectory).path
            return await Threads.run { Files.exists(database) }
        }
    }

    /// The address by which peers knew this node when it last ran. Nil if it had none.
    private func storedUnderlay(evenWithoutPeers: Bool = false) async -> AnyIPAddress? {
        let (reader, publicIP) = (
            LeaseStoreReader(stateDirectory: configuration.stateDirectory), configuration.publicIP
        )
        return await Threads.run {
            guard let state = try? reader.readAll(), evenWithoutPeers || !state.peers.isEmpty else { return nil }
            let own = state.own?.record?.record
            let wasResolved = own?.publicName != nil && own?.endpoints.count != 1
            return own?.endpoints.dropFirst(wasResolved ? 1 : 0).first { $0.address != publicIP }?.address
        }
    }

    /// The addresses of the peers that this node knew when it last ran.
    private func storedPeers() async -> [AnyIPAddress] {
        let reader = LeaseStoreReader(stateDirectory: configuration.stateDirectory)
        return await Threads.run {
            ((try? reader.readAll().peers) ?? []).map(\.record.record.publicIP)
        }
    }

    /// The addresses of the machines that --join names, as far as this machine knows them without a network.
    private func resolvedSeeds() async -> [AnyIPAddress] {
        var addresses: [AnyIPAddress] = []
        for seed in configuration.seeds where (try? AnyIPAddress(parsing: seed.host)) == nil {
            addresses += await Resolver.resolve(seed, defaultPort: 0).map(\.address)
        }
        return addresses
    }
}

/// The node's identity.
extension Launcher {
    /// Reads the machine's identity. Creates one if there is none, or if it belongs to another machine.
    func loadIdentity(
        _ session: inout Session, retiring retirement: IdentityFile.Retirement?
    ) throws(StartFailure) -> NodeIdentity {
        let file = IdentityFile(stateDirectory: configuration.stateDirectory)
        let fingerprint = MachineFingerprint.read()
        session.hasLostDatabase = false
        do {
            if let retirement { try file.setAside(retirement) }
            let stored = try file.read()
            let isOfRelease02 = MachineFingerprint.mayBeOfRelease02(stored.fingerprint)
            let complete =
                isOfRelease02 ? fingerprint : MachineFingerprint.completed(stored.fingerprint, with: fingerprint)
            if !MachineFingerprint.areOfDifferentMachines(complete, fingerprint),
                let identity = NodeIdentity(privateKeyBytes: stored.privateKey)
            {
                if complete != stored.fingerprint,
                    let renewed = Identity(privateKey: stored.privateKey, fingerprint: complete)
                {
                    // If the disk refuses it, the next start tries again.
                    try? file.replace(with: renewed)
                }
                recognise(identity, in: &session)
                return identity
            }
            let kept = try file.setAside(.cloned)
            log.error(
                "the identity was made on another machine (a cloned disk?); it is kept as \(kept), this machine takes a new "
                    + "identity and subnet", id: "identity-cloned", ["path": kept])
        } catch {
            switch error.kind {
            case .missing: logLostIdentity(session.state.own, path: file.path, retirement)
            case .damaged, .exposed:
                guard let kept = try? file.setAside(error.kind.retirement) else {
                    throw StartFailure("\(error)")
                }
                log.error(
                    "\(error); it is kept as \(kept). This node takes a new identity and another subnet; the old subnet stays "
                        + "reserved. To undo this, stop feltd and put the file back with mode 600",
                    id: "identity-damaged", ["path": kept])
            default: throw StartFailure("\(error)")
            }
        }
        let identity = NodeIdentity()
        guard let fresh = Identity(privateKey: identity.privateKeyBytes, fingerprint: fingerprint) else {
            throw StartFailure("a new identity could not be made")
        }
        do {
            try file.create(fresh)
        } catch {
            throw StartFailure("\(error)")
        }
        disown(&session)
        return identity
    }

    /// Checks whether the database belongs to this node. In a copied directory it belongs to another one.
    private func recognise(_ identity: NodeIdentity, in session: inout Session) {
        guard let own = session.state.own else {
            // If the node had ever met peers, the store would list them. They know the rest.
            session.hasLostDatabase = true
            return
        }
        guard own.nodeID != identity.nodeID, !own.hasNoOwner else { return }
        log.warning(
            "the database belongs to node \(own.nodeID.short), not to this one; its claim is left to that node",
            id: "store-of-another-node")
        disown(&session)
        session.hasLostDatabase = true
    }

    /// Treats the store's own record as another node's from now on: its claim stands, but is not this node's.
    private func disown(_ session: inout Session) {
        guard let own = session.state.own, !own.hasNoOwner else { return }
        if let record = own.record {
            session.disownedRecords.append(StoredPeer(record: record, incarnation: own.incarnationReserved))
        }
        session.state.own = nil
    }

    private func logLostIdentity(_ own: OwnState?, path: String, _ retirement: IdentityFile.Retirement?) {
        guard retirement == nil, let own, !own.hasNoOwner else { return }
        let claim = own.claim.map { "; \($0.subnet) stays with node \(own.nodeID), absent until it is revoked" } ?? ""
        log.error(
            "the identity file \(path) is gone; this node takes a new identity\(claim). Put the file back to undo it",
            id: "identity-lost", ["path": path, "nodeID": own.nodeID.description])
    }
}

extension IdentityError.Kind {
    fileprivate var retirement: IdentityFile.Retirement {
        if case .exposed = self { .exposed } else { .damaged }
    }
}
