import Addressing
import TestSupport

@testable import ControlAPI
@testable import WebView

enum Sample {
    /// The answers of a feltd in an invented cluster.
    static func snapshot(
        size: Int, name: @escaping @Sendable (Int) -> String = { "shop\($0 + 1)" }
    ) -> ClusterSnapshot {
        snapshot(of: FakeCluster(size: size, name: name))
    }

    static func snapshot(of cluster: FakeCluster) -> ClusterSnapshot {
        ClusterSnapshot(
            version: cluster.version, status: cluster.status, leases: cluster.leases, members: cluster.members,
            access: cluster.isManaged ? cluster.access : nil, isUp: true, ageSeconds: 0)
    }

    static func machineTable(_ snapshot: ClusterSnapshot) -> String {
        MachineTable.html(snapshot.fleet())
    }

    /// A managed cluster in which only these pairs of indices have no path.
    static func cluster(size: Int, blocked: Set<Int>...) -> FakeCluster {
        var cluster = FakeCluster(size: size)
        cluster.isHealthy = true
        cluster.isManaged = true
        cluster.blocked = blocked
        return cluster
    }

    static func member(_ number: Int, roundTrip: Double?, name: String? = nil) -> MemberInfo {
        let digits = String(number, radix: 16)
        return MemberInfo(
            node: name ?? "n\(number)",
            nodeID: .init(rawValue: String(repeating: "0", count: 32 - digits.count) + digits),
            address: "192.0.2.1:8473", liveness: .alive, incarnation: 1, rttMilliseconds: roundTrip, version: "0.1.0")
    }
}
