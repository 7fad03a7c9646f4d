internal import Addressing
internal import ControlAPI
internal import Formats
internal import Inspection
internal import Problems

/// The live peers that this machine's containers do and do not reach, in the words of `feltd up`.
struct Reach {
    private var reached = 0
    private var others: [(node: String, path: PathInfo)] = []
    /// The peers whose metered paths are not in use. That is no fault and no proof, so they are not counted.
    private var idle: [String] = []
    /// This metered machine's contact, if its path is idle and a ping has not passed yet.
    private(set) var untestedContact: String?

    private static let maxNamed = 8

    /// - Parameter contact: this machine's, if it is metered. Of the idle paths, only that one is tested: each test costs
    ///   metered bytes, and all others lead through the contact.
    init(_ peers: [LeaseInfo], members: [MemberInfo], contact: String?) {
        var unansweredPings = 0
        for peer in peers {
            guard peer.carriesPackets else { continue }
            let path = peer.path ?? PathInfo(.unproven, message: "it answers no ping")
            let isIdleContact = path.kind == .idle && peer.node == contact
            let isPinged = isIdleContact || path.kind == .unproven && unansweredPings < 3
            if path.isProven || isPinged && Self.answersPing(peer, delay: members.answerDelay(of: peer.nodeID)) {
                reached += 1
            } else if path.kind == .idle {
                idle.append(peer.node)
                if isIdleContact { untestedContact = peer.node }
            } else {
                if isPinged { unansweredPings += 1 }
                others.append((peer.node, path))
            }
        }
    }

    /// Why containers reach no peer. Nil unless there are peers, and nothing suggests that packets reach any of them.
    var problem: String? {
        guard reached == 0, !others.contains(where: { $0.path.cause == .filtered }), let (node, path) = others.first
        else { return nil }
        guard path.fault else {
            return "\(node.shown) does not answer through the tunnel; is its UDP port open between the machines?"
        }
        return "no path to \(node): \(path.message ?? ""). Do: `\(Self.fix(of: path) ?? "")`.".shown
    }

    /// Continues the sentence that names this machine's subnet.
    var clause: String {
        let total = reached + others.count
        let count = others.isEmpty ? "\(total)" : "\(reached) of \(total)"
        return total == 0 ? "" : " and reaches \(count) other machine\(total == 1 ? "" : "s")"
    }

    /// A line for each peer that is not reached, and one for the idle paths, each after a line break.
    var exceptions: String {
        let lines = others.prefix(Self.maxNamed).map { node, path in
            "\nPath to \(node.shown): \(path.details.shown)."
                + (Self.fix(of: path).map { "\n  Do: \($0.shown)" } ?? "")
        }
        guard !idle.isEmpty else { return lines.joined() }
        let names = idle.sorted().map(\.shown).listed(3)
        let subject = idle.count == 1 ? "The metered path to \(names) is" : "The metered paths to \(names) are"
        return lines.joined() + "\n\(subject) idle; `leasectl ping NAME` tests a path."
    }

    private static func fix(of path: PathInfo) -> String? { path.cure?.text(for: .ofCaller(instance: .unnamed)) }

    /// A machine without containers answers only at its tunnel's address, and with host-gw only at its own.
    private static func answersPing(_ peer: LeaseInfo, delay: Duration) -> Bool {
        guard let subnet = peer.block(in: .v4) else { return false }
        let own = peer.lacksDevice ? peer.publicIP : nil
        let limit = 0.5 + delay / .seconds(1)
        return [own ?? subnet.base, subnet.base.advanced(by: 1)].contains { EchoProbe.run(to: $0, limit: limit).ok }
    }
}
