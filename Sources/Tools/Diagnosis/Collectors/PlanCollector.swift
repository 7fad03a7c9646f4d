internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Inspection
internal import LeaseLedger

extension Facts {
    package struct Plan: Sendable {
        var network: IPv4Block?
        var ownSubnet: IPv4Block?
        var hasAllowRules = false
        var backend: BackendName?
        var carriesPackets: Bool { backend.flatMap { BackendKind(named: $0.rawValue) }?.carriesPackets != false }
        /// The UDP port of this node's WireGuard device.
        var wireGuardPort: UInt16?
        /// The tunnels as they should be.
        var tunnels: [DataplaneInfo.Tunnel] = []
        /// The name of the VXLAN device, even if it does not exist.
        var deviceName: String { tunnels.compactMap(\.device).first ?? "flannel.1" }
        var underlay: Device?
        /// The underlay's address as it should be.
        var underlayAddress: AnyIPAddress?
        var underlayPrefixLength: Int?
        /// Whether some packets to peers bypass the tunnel.
        var usesPlainRoutes = false
        /// The whole plan. Nil if it could not be read.
        var wanted: DataplaneInfo?
        var unknown: [Unknown] = []
    }
}

/// Finds out what the kernel should hold, and where it differs.
struct PlanCollector {
    let daemon: Facts.Daemon
    let instance: Instance
    let connect: () throws(ControlClientError) -> ControlClient

    func facts() -> Facts.Plan {
        var facts = Facts.Plan()
        facts.ownSubnet = daemon.leases.first(where: \.isSelf)?.subnet
        facts.network = daemon.status?.pool.network
        facts.backend = daemon.status?.backend
        do {
            let plan = try dataplane()
            facts.wanted = plan
            facts.network = plan.network
            facts.backend = plan.backend
            facts.hasAllowRules = plan.access != nil
            facts.wireGuardPort = plan.wireGuard?.port
            facts.tunnels = plan.tunnels
            facts.underlay = .init(name: plan.underlay.name, mtu: plan.underlay.mtu)
            facts.underlayAddress = plan.underlay.address
            facts.underlayPrefixLength = plan.underlay.prefixLength
            facts.usesPlainRoutes = plan.routes.contains {
                $0.device == plan.underlay.name && $0.tos == nil && $0.subnet.family == .v4
            }
        } catch {
            facts.unknown.append(.init(what: "kernel entries", reason: "\(error)"))
        }
        return facts
    }

    /// Compares twice: feltd may just be changing an entry.
    func compareKernel() -> [RouteRow] {
        func differences() throws -> Set<RouteRow> {
            let inspector = try Inspector(wanted: dataplane(), leases: daemon.leases, isRunning: daemon.isRunning)
            return Set(try inspector.rows().filter { !$0.ok })
        }
        // An error was reported where the kernel entries were asked for.
        guard var rows = try? differences() else { return [] }
        if !rows.isEmpty, daemon.isRunning {
            usleep(300_000)
            guard let again = try? differences() else { return [] }
            rows.formIntersection(again)
        }
        return rows.sorted { ($0.kind, $0.object) < ($1.kind, $1.object) }
    }

    /// Returns the state that the kernel should hold now. Asks feltd, or reads the database if feltd is down.
    private func dataplane() throws -> DataplaneInfo {
        guard daemon.isRunning else {
            guard daemon.diskAnswers else { throw DoctorFailure("the disk does not answer") }
            return try StoredCluster(database: daemon.databasePath).dataplane(of: instance)
        }
        return try connect().call(ControlMethods.dataplane, LeaseSelection())
    }
}
