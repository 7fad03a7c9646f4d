internal import LeaseLedger

/// Chooses the machines to which one name leads.
///
/// A name is ambiguous, and has no answer, if several machines hold it and not all of its containers are replicas. An
/// owner who looks for the cause will restart the container that the clients mean. So for `holdTime` after an ambiguity,
/// the name leads only to the machines that it led to before.
package struct NameChoice: Equatable, Sendable {
    /// An ambiguity, and the time after it.
    struct Contest: Equatable, Sendable {
        /// The machines that the name may mean.
        var rivals: Set<NodeID>
        /// Nil if that was before feltd started.
        var began: Instant?
        /// Nil while the name is ambiguous.
        var holdEnd: Instant?
    }

    /// The machines that have a name: those that run, or the others if none does.
    struct Holders: Equatable, Sendable {
        var machines: Set<NodeID> = []
        var areReplicas = false
        var areDown = false

        var areAmbiguous: Bool { machines.count > 1 && !areReplicas }
    }

    package static let holdTime = Duration.seconds(600)

    /// The machines of the last answer that was not in doubt.
    private(set) var trusted: Set<NodeID>
    private(set) var contest: Contest?
    private(set) var holders = Holders()

    init(trusted: Set<NodeID>, contest: Contest? = nil) {
        self.trusted = trusted
        self.contest = contest
    }

    /// The machines that the choice remembers.
    var machines: Set<NodeID> { trusted.union(contest?.rivals ?? []) }

    /// The machines whose addresses are in the answer.
    var answer: Set<NodeID> {
        contest != nil && holders.areAmbiguous ? [] : holders.machines.intersection(trusted)
    }

    /// - Parameter mayReturn: whether the name must wait for a rival that no longer holds it. It also gets the time at
    ///   which the ambiguity began.
    mutating func update(_ holders: Holders, at now: Instant, mayReturn: (NodeID, Instant?) -> Bool) {
        self.holders = holders
        if holders.areAmbiguous {
            // Machines that are down may have had the name one after the other.
            guard contest != nil || !holders.areDown else { return }
            let began = contest == nil ? now : contest?.began
            contest = Contest(rivals: holders.machines.union(trusted), began: began)
            return
        }
        if let past = contest {
            let end = past.holdEnd ?? now + Self.holdTime
            contest?.holdEnd = end
            let isAwaited = past.rivals.subtracting(holders.machines).contains { mayReturn($0, past.began) }
            guard end <= now || !isAwaited else { return }
            contest = nil
        }
        if !holders.machines.isEmpty { trusted = holders.machines }
    }
}
