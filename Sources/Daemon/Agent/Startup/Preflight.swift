internal import Addressing
internal import Dataplane
internal import Formats
internal import Glibc
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Netlink
package import Node
package import Settings

/// The checks of feltd's start that can run beside the running daemon. They change nothing.
package struct Preflight: Sendable {
    /// Why feltd would refuse the settings.
    package internal(set) var objection: StartFailure?
    /// Why they do not fit the machine's interfaces and ports, as those are now.
    package var networkProblem: StartFailure?
    /// Whether the machine would follow its token into another cluster.
    package var changesCluster = false
    /// Why --key-file cannot be read.
    package var keyFileProblem: String?
    /// Whether --key-file holds a key that the machine's open cluster has never had.
    package var hasForeignKeyFile = false
    /// Whether the machine has never had a cluster.
    package var isFirstStart = false
    package var hasLeft = false
    package var hasRemovedTokenKey = false
    /// Whether the store holds another machine's record.
    package var knowsPeers = false
    /// Whether root may open gossip's port, but the service may not.
    package var needsPrivilegedPort = false
    /// The file of keys that no member has confirmed, if feltd would create a cluster with them.
    package var unconfirmedKeys: String?

    package init() {}

    /// Checks a configuration against the machine's store. Without a cluster, only the creation of one is checked.
    package init(_ configuration: FeltdConfiguration) {
        guard let state = try? LeaseStoreReader(stateDirectory: configuration.stateDirectory).readAll(),
            state.settingsAgreed, let settings = state.settings
        else {
            self.init()
            let createsCluster = configuration.joins.isEmpty && !configuration.discovers
            let usesStoredKeys = configuration.keyFile == nil && !configuration.insecure
            if createsCluster, usesStoredKeys, KeyRingFile.unconfirmed(in: configuration.stateDirectory) != nil {
                unconfirmedKeys = KeyRingFile.path(in: configuration.stateDirectory)
            }
            let underlay = try? UnderlaySelector.select(configuration.underlayRequest)
            objection = underlay.flatMap { configuration.objectionToFirstStart(at: $0.address) }
            isFirstStart = true
            return
        }
        let keys = try? KeyRingFile.read(in: configuration.stateDirectory)
        self.init(
            configuration, in: keys?.clusterID ?? state.clusterID, with: settings,
            port: state.own?.record?.record.endpoint.port, ties: ClusterTies(state, keys: keys))
        knowsPeers = !state.peers.isEmpty
        if let keys, let token = configuration.token { hasRemovedTokenKey = keys.state.wasRemoved(token.key.id) }
        guard let path = configuration.keyFile, !InputFile.isStream(path) else { return }
        do {
            let list = try KeyFile(path: path).load().keys
            guard let keys, keys.access == nil, !changesCluster else { return }
            hasForeignKeyFile = keys.state.unknownKeys(in: list).contains { $0 != configuration.token?.key.id }
        } catch {
            keyFileProblem = "--key-file: \(error)"
            if keys == nil { objection = StartFailure("--key-file: \(error)") }
        }
    }

    /// - Parameter port: the port on which the running feltd listens.
    init(
        _ configuration: FeltdConfiguration, in cluster: UInt64?, with settings: NetworkSettings, port: UInt16?,
        ties: ClusterTies
    ) {
        let differences = configuration.request.differences(from: settings)
        if let token = configuration.token, token.clusterID != cluster {
            changesCluster = ties.mayChangeCluster
            objection = changesCluster ? nil : .otherCluster
        } else {
            let settings = configuration.applyingBackend(to: settings, isAlone: !ties.knowsOthers)
            let policy = EncryptionPolicy(
                configuration, address: nil, isNew: false, ties: ties, hasWireGuard: WireGuardOptions.isSupported)
            objection =
                differences.isEmpty
                ? configuration.objection(to: settings) ?? policy.objection(to: settings) : .contradiction(differences)
        }
        hasLeft = ties.hasLeft
        needsPrivilegedPort = configuration.bindPort < 1_024
        do { try Self.checkNetwork(configuration, port: port) } catch {
            networkProblem = error as? StartFailure ?? StartFailure("\(error)")
        }
    }

    /// An interface without an address passes: feltd waits for one.
    private static func checkNetwork(_ configuration: FeltdConfiguration, port: UInt16?) throws {
        let underlay: Underlay
        do { underlay = try UnderlaySelector.select(configuration.underlayRequest) } catch {
            guard case .notFound = error else { return }
            var socket = try NetlinkSocket()
            let names = try socket.links().map(\.name)
            let patterns = try configuration.interfaceExpressions.map { try Regex($0) }
            if patterns.contains(where: { pattern in names.contains { $0.contains(pattern) } }) { return }
            throw error
        }
        try configuration.check(underlay, isNew: false)
        let endpoint = configuration.listeningEndpoint(over: underlay)
        do { _ = try UDPSocket(binding: endpoint) } catch {
            if error.code == EACCES { throw StartFailure("\(Setting.bind.flag): \(error)", settings: [.bind]) }
            // The running feltd holds its own port.
            guard error.isPortTaken, endpoint.port == port else { throw error }
        }
    }
}

extension FeltdConfiguration {
    /// Why a machine on which feltd has never run may not create a cluster. Nil if it may, or if it joins one.
    func objectionToFirstStart(at address: AnyIPAddress) -> StartFailure? {
        guard joins.isEmpty, !discovers, !hasState, !StateDirectory(stateDirectory).has(.identity),
            let settings = try? request.resolved()
        else { return nil }
        let policy = EncryptionPolicy(self, address: address, isNew: true, hasWireGuard: WireGuardOptions.isSupported)
        return policy.objection(to: policy.createsEncryptedCluster ? settings.encrypted : settings, isCreating: true)
    }
}
