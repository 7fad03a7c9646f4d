package import Addressing
internal import ControlAPI
package import Dataplane
package import LeaseLedger

/// The packets by which peers test whether this machine's firewalls let anything of one protocol through.
///
/// The first go to a port that no list names. Each of them comes from another peer and goes to another container, so
/// that a rule against a few of those fails no test. Then each port that is in use gets two.
package struct ConnectionTest: Sendable {
    package private(set) var packets: [(sender: NodeID, target: Listener)] = []
    /// Whether some container offers a service, and the packets go to every port that is in use.
    package private(set) var triesAllPorts = false

    private static let arbitraryPackets = 2...8
    /// An earlier version may complete the handshake, which an application would notice.
    private static let firstQuietVersion = ProgramVersion(0, 4, 1)

    /// - Parameter rules: the ports that they close to all senders are left out. Nil in an open cluster.
    package init(
        isTCP: Bool, from senders: [NodeRecord], to containers: [IPv4Address], listeners: [Listener],
        rules: AccessRules?, isMetered: Bool
    ) {
        guard !senders.isEmpty, !containers.isEmpty else { return }
        let count = min(
            max(senders.count, containers.count, Self.arbitraryPackets.lowerBound), Self.arbitraryPackets.upperBound)
        packets = (0..<count).map { index in
            let target = Listener(address: containers[index % containers.count], port: TestTraffic.port, isTCP: isTCP)
            return (senders[index % senders.count].nodeID, target)
        }
        var tried: [Listener] = []
        for listener in listeners where listener.isTCP == isTCP {
            let allowed = senders.filter { rules?.allows(listener, from: $0.nodeID) ?? true }
            if allowed.isEmpty { continue }
            let quiet = allowed.filter {
                !isTCP || ProgramVersion(in: $0.software) ?? .init(0) >= Self.firstQuietVersion
            }
            guard let first = quiet.first, let last = quiet.last, tried.count < (isMetered ? 8 : 64) else { return }
            packets += [(first.nodeID, listener), (last.nodeID, listener)]
            tried.append(listener)
        }
        triesAllPorts = tried.contains(where: \.isService)
    }
}
