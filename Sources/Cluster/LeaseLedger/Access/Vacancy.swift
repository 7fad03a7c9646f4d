/// A *vacancy* is the place of a replaced machine, until its successor has joined. The roster lists it like an absent
/// machine, with the name, subnet, groups and rules that it keeps, under an ID whose key nobody has. Its `invitation`
/// needs approval, which the admin gives by itself. So members need not know about vacancies.
extension NodeID {
    /// The last 96 bits of a vacancy's ID: "vacant place" in ASCII.
    private static let vacancyMark: UInt128 = 0x7661_6361_6E74_2070_6C61_6365

    /// The ID of the vacancy that begins with this invitation.
    package init(vacancyOf invitation: Roster.Invitation.ID) {
        self.init(bits: UInt128(invitation) << 96 | Self.vacancyMark)
    }

    package var isVacancy: Bool { bits << 32 == Self.vacancyMark << 32 }
}

extension Roster {
    /// The listed machines, without the vacancies.
    package var machineIDs: [NodeID] { machines.keys.filter { !$0.isVacancy } }

    package func hasVacancy(_ node: NodeID) -> Bool { node.isVacancy && machines[node] != nil }

    /// Returns the vacancy whose latest invitation this is, even if that has ended.
    package func vacancy(of invitation: Invitation.ID?) -> NodeID? {
        machines.first { $0.key.isVacancy && $0.value.invitation == invitation }?.key
    }

    /// Returns the vacancy that keeps the place of a removed machine.
    package func vacancy(leftBy node: NodeID) -> NodeID? { successor(of: node).flatMap { hasVacancy($0) ? $0 : nil } }

    /// The invitations that can still fill a vacancy.
    package var replacements: [(invitation: Invitation, vacancy: NodeID)] {
        invitations.filter { $0.state == .needsApproval }.compactMap { invitation in
            vacancy(of: invitation.id).map { (invitation, $0) }
        }
    }
}
