internal import Addressing
internal import ControlAPI
internal import Formats
internal import Keys
internal import Settings

/// The messages of `feltd up` about tokens and joining.
struct Invitation {
    /// This machine's token. Nil in an insecure cluster.
    private let token: JoinToken?

    /// The extra flags of the join command: --ipv6 or nothing. Each machine turns IPv6 on for itself.
    private let options: String
    /// The state of a managed cluster's roster. Nil in an open cluster.
    private let access: AccessStatus?
    /// Whether the cluster has no other machine yet.
    private let isFirst: Bool

    init(_ status: StatusInfo, token: () -> String?) {
        options = status.pool.ipv6Network == nil ? "" : " --ipv6"
        access = status.access
        isFirst = status.peers == StatusInfo.Peers()
        // On the admin of a managed cluster, asking for a token would make an invitation.
        self.token = access == nil ? token().flatMap { try? JoinToken(parsing: $0) } : nil
    }

    /// Explains how to add a machine until the cluster has a second one. From then on it is only the join line of an open
    /// cluster, which scripts read. Nil if there is nothing to say.
    func text(hidingToken: Bool) -> String? {
        if isFirst {
            let isHidden = hidingToken && token != nil
            return isHidden ? "To see the command that adds a machine, run here:\n  sudo feltd up" : explanation
        }
        guard access == nil else { return nil }
        guard let token else { return "Join line:\n  \(insecureLine)" }
        guard !hidingToken else { return nil }
        return "Join line (keep it secret); it leads to \(Self.targets(of: token)):\n  \(line(with: token))"
    }

    private var insecureLine: String { "sudo feltd up\(options) --insecure --join ADDRESS" }

    private func line(with token: JoinToken) -> String { "echo \(token.text) | sudo feltd up\(options) --join -" }

    private var explanation: String {
        if let admin = access?.admin { return "To add a machine, run on \(admin.shown):\n  sudo leasectl invite" }
        guard let token else { return "To add a machine, run there:\n  \(insecureLine)" }
        let text = """
            To add a machine, run there (keep this line secret):
              \(line(with: token))
            The token leads to \(Self.targets(of: token)).
            """
        guard token.name == nil, token.seeds.allSatisfy({ $0.address.isPrivate || $0.address.family == .v6 }),
            token.seeds.first?.address.isPrivate != false
        else { return text }
        let kind = token.seeds.allSatisfy(\.address.isPrivate) ? "private" : "private and IPv6"
        return """
            \(text)
            It has only \(kind) addresses. If machines join over the Internet, first run here:
              sudo feltd up --public-ip ADDRESS
            """
    }

    /// Why the token in --join has led to no peer. Nil if there is none, or if the cause may lie elsewhere.
    func problem(joining joins: [FeltdConfiguration.JoinTarget], _ status: StatusInfo) -> String? {
        for case .token(let given) in joins {
            if status.state == .joining {
                if joins.count == 1, let own = token?.seeds.first?.address.family,
                    token?.seeds.allSatisfy({ $0.address.family == own }) == true,
                    !given.seeds.contains(where: { $0.address.family == own })
                {
                    return
                        "this machine has only \(own), and the token has no such address; use a token of a member that has \(own)."
                }
                return
                    "no machine of the cluster answers at \((status.seeds ?? []).map(\.description).joined(separator: ", ")); "
                    + "open that UDP port, or add a member's address with --join ADDRESS. "
                    + "If the cluster's key has changed, as after a ban, get a new token."
            }
            // Machines in different networks may share some addresses.
            if joins.count == 1, let token, Set(given.seeds).isSubset(of: token.seeds) {
                return "the token is this machine's own: run the command on another machine."
            }
        }
        return nil
    }

    /// A member keeps its groups when it joins again. Nil unless the invitation would have given it others.
    static func warning(about id: String, _ status: StatusInfo, _ roster: AccessInfo) -> String? {
        guard let own = roster.machines.first(where: { $0.nodeID == status.nodeID }), own.invitation != id,
            let invitation = roster.invitations.first(where: { $0.id == id })
        else { return nil }
        if let name = invitation.replaces {
            return """
                this machine was a member already, so it has not taken the place of \(name.shown). If the line was meant \
                for another machine, take this one's name back:
                  sudo feltd up --name \(own.node.shown.asShellWord)
                If it is to take that place, run on \((roster.admin ?? "the admin").shown):
                  sudo leasectl node approve \(status.nodeID.short) --replace \(name.shown.asShellWord)
                """
        }
        let missing = invitation.groups.filter { !own.groups.contains($0) }
        guard !missing.isEmpty else { return nil }
        return """
            this machine was a member already, so the invitation has not put it into \(missing.joined(separator: ",")). \
            To do that, run on \((roster.admin ?? "the admin").shown):
              sudo leasectl node groups \(status.nodeID.short) \((own.groups + missing).joined(separator: ","))
            """
    }

    private static func targets(of token: JoinToken) -> String {
        ([token.name?.description] + token.seeds.map(\.description)).compactMap(\.self).joined(separator: ", ")
    }
}
