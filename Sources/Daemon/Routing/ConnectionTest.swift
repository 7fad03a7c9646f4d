package import Addressing
package import Dataplane
package import LeaseLedger

/// The packets by which peers test whether this machine's firewalls let anything of one protocol through.
///
/// The first round goes to a port that no allowlist names. Each of its packets comes from a different peer and goes to
/// a different container, so that a rule against a few of them does not fail the test. Then each port that is in use
/// gets a round from up to eight peers. The machine's owner may admit only one peer, so peers with a connection to the
/// port come first.
package struct ConnectionTest: Sendable {
    /// Packets that are sent at the same time.
    package typealias Round = [(sender: NodeID, target: Listener)]

    package private(set) var rounds: [Round] = []
    /// Whether some container offers a service, and the packets go to every port that is in use.
    package private(set) var triesAllPorts = false

    private static let minPackets = 2
    private static let maxPackets = 8

    /// - Parameter rules: the allow rules. Ports that they close to all senders are left out. Nil in an open cluster.
    package init(
        isTCP: Bool, from senders: [NodeRecord], to containers: [IPv4Address], listeners: [Listener],
        rules: AccessRules?, isMetered: Bool
    ) {
        guard !senders.isEmpty, !containers.isEmpty else { return }
        let arbitrary = containers.map { Listener(address: $0, port: TestTraffic.port, isTCP: isTCP) }
        rounds = [Self.round(from: senders, to: arbitrary)]
        var tried: [Listener] = []
        for listener in listeners where listener.isTCP == isTCP {
            let allowed = senders.filter { rules?.allows(listener, from: $0.nodeID) ?? true }
            if allowed.isEmpty { continue }
            guard tried.count < (isMetered ? 8 : 64) else { return }
            func isClient(_ sender: NodeRecord) -> Bool {
                sender.claim.map { listener.hasClient(in: $0.subnet) } ?? false
            }
            let ordered = allowed.filter(isClient) + allowed.filter { !isClient($0) }
            let chosen = ordered.prefix(isMetered ? Self.minPackets : Self.maxPackets)
            rounds.append(Self.round(from: Array(chosen), to: [listener]))
            tried.append(listener)
        }
        triesAllPorts = tried.contains(where: \.isService)
    }

    private static func round(from senders: [NodeRecord], to targets: [Listener]) -> Round {
        let count = min(max(senders.count, targets.count, minPackets), maxPackets)
        return (0..<count).map { (senders[$0 % senders.count].nodeID, targets[$0 % targets.count]) }
    }
}
