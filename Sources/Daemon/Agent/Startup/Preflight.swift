internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import LeaseLedger
internal import LeaseStore
internal import Netlink

/// The checks of feltd's start that can run beside the running daemon. They change nothing.
package struct Preflight: Sendable {
    /// Why feltd would refuse the settings.
    var objection: StartFailure?
    /// Why they do not fit the machine's interfaces and ports, as those are now.
    var networkProblem: String?
    /// Whether the machine would follow its token into another cluster.
    var changesCluster = false

    init() {}

    /// Checks a configuration against the machine's store. Finds nothing on a machine that has never joined.
    package init(_ configuration: FeltdConfiguration) {
        guard let state = try? LeaseStoreReader(stateDirectory: configuration.stateDirectory).readAll(),
            state.settingsAgreed, let settings = state.settings
        else {
            self.init()
            return
        }
        let keys = try? KeyRingFile.read(in: configuration.stateDirectory)
        self.init(
            configuration, in: keys?.clusterID ?? state.clusterID, with: settings,
            port: state.own?.record?.record.endpoint.port, mayLeave: state.mayChangeCluster(keys))
    }

    /// - Parameter port: the port on which the running feltd listens.
    init(
        _ configuration: FeltdConfiguration, in cluster: UInt64?, with settings: NetworkSettings, port: UInt16?,
        mayLeave: Bool
    ) {
        let differences = configuration.request.differences(from: settings)
        if let token = configuration.token, token.clusterID != cluster {
            changesCluster = mayLeave
            objection = mayLeave ? nil : .otherCluster
        } else {
            objection = differences.isEmpty ? configuration.objection(to: settings) : .contradiction(differences)
        }
        if let path = configuration.keyFile, !InputFile.isStream(path) {
            do { _ = try KeyFile(path: path).load() } catch { objection = StartFailure("--key-file: \(error)") }
        }
        do { try Self.checkNetwork(configuration, port: port) } catch { networkProblem = "\(error)" }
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
        let endpoint = Endpoint(address: configuration.listeningAddress(over: underlay), port: configuration.bindPort)
        do { _ = try UDPSocket(binding: endpoint) } catch {
            // The running feltd holds its own port.
            guard error.isPortTaken, endpoint.port == port else { throw error }
        }
    }
}
