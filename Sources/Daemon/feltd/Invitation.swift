internal import Addressing
internal import Agent
internal import ControlAPI

/// What `feltd up` says about tokens.
struct Invitation: CustomStringConvertible {
    /// This machine's token. Nil in an insecure cluster.
    private let token: JoinToken?

    /// Each machine turns IPv6 on for itself.
    private let options: String
    /// Nil in an open cluster.
    private let access: AccessStatus?

    init(_ status: StatusInfo, token: () -> String?) {
        (options, access) = (status.pool.ipv6Network == nil ? "" : " --ipv6", status.access)
        // On the admin of a managed cluster, asking for a token would make an invitation.
        self.token = access == nil ? token().flatMap { try? JoinToken(parsing: $0) } : nil
    }

    /// How to add the next machine, without the secret.
    var hint: String {
        token == nil ? description : "To see the line that adds a machine, run here:\n  sudo feltd up"
    }

    /// How to add the next machine.
    var description: String {
        if let admin = access?.admin { return "To add a machine, run on \(admin.shown):\n  sudo leasectl invite" }
        guard let token else {
            return "To add a machine, run there:\n  sudo feltd up\(options) --insecure --join ADDRESS"
        }
        let text = """
            To add a machine, run there (keep this line secret):
              echo \(token.text) | sudo feltd up\(options) --join -
            The token leads to \(token.name.map { "\($0), " } ?? "")\(Self.list(token.seeds)).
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
            if status.state == "joining" {
                if joins.count == 1, let own = token?.seeds.first?.address.family,
                    token?.seeds.allSatisfy({ $0.address.family == own }) == true,
                    !given.seeds.contains(where: { $0.address.family == own })
                {
                    return
                        "this machine has only \(own), and the token has no such address; use a token of a member that has \(own)."
                }
                return "no machine of the cluster answers at \((status.seeds ?? []).joined(separator: ", ")); "
                    + "open that UDP port, or add a member's address with --join ADDRESS."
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
        let missing = invitation.groups.filter { !own.groups.contains($0) }
        guard !missing.isEmpty else { return nil }
        return """
            this machine was a member already, so the invitation has not put it into \(missing.joined(separator: ",")). \
            To do that, run on \((roster.admin ?? "the admin").shown):
              sudo leasectl node groups \(status.nodeID.prefix(8)) \((own.groups + missing).joined(separator: ","))
            """
    }

    private static func list(_ seeds: [Endpoint]) -> String { seeds.map(\.description).joined(separator: ", ") }
}
