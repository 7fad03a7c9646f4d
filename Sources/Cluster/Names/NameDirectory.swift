package import Addressing
package import Gossip
package import LeaseLedger

/// Decides with which addresses this machine answers each name, from the lists of all machines.
///
/// `NAME` resolves to the containers on live machines, or to those on machines that are down if there are none.
/// Likewise it resolves to a lost device only if no live machine has a reachable address for the name. If several
/// machines remain, a `NameChoice` decides. `NAME.MACHINE` and `NAME.GROUP` follow the same rules among the machines
/// with that label. If there are too many addresses for one answer, this machine's own come first, then a sample that
/// differs between machines and does not change by itself.
package struct NameDirectory: Sendable {
    /// A machine that has published a list.
    package struct Machine: Equatable, Sendable {
        package var list: SignedDocument
        package var name: String
        /// The subnets that are routed to it.
        package var subnets: [AnyIPBlock]
        package var isLive: Bool
        /// Whether it is silent, and has not said that it stops.
        package var isInDoubt = false
        /// When its last datagram arrived. Nil unless it is in doubt.
        package var lastHeard: Instant?
        package var delay = NewsDelay()
        /// Its groups, without those that have a machine's name.
        package var groups: [NameLabel] = []

        package init(list: SignedDocument, name: String, subnets: [AnyIPBlock], isLive: Bool) {
            self.list = list
            self.name = name
            self.subnets = subnets
            self.isLive = isLive
        }

        var isHeard: Bool { isLive && !isInDoubt }
    }

    /// The names of one machine that this directory uses.
    package struct Listing: Sendable {
        package let machine: Machine
        package let label: NameLabel?
        /// How many valid names its list has. The cluster's limit may leave fewer `entries`.
        fileprivate let published: Int
        /// See `NameList.marksReplicas`.
        fileprivate let marksReplicas: Bool
        /// When the machine last fell silent, or was heard again.
        fileprivate let turnedAt: Instant?
        package fileprivate(set) var entries: [NameList.Entry] = []
        /// For each entry, a bit for each of the `scopes` in whose answer it is.
        fileprivate var answers: [UInt32] = []

        /// The machine, its groups, and nil for the whole cluster. A reverse look-up gives the first with an answer.
        package var scopes: [NameLabel?] {
            let labels = [label].compactMap(\.self) + machine.groups.prefix(Roster.maxGroups)
            return labels.map(Optional.some) + [nil]
        }
    }

    /// An address that may be in the answer for a name.
    private struct Candidate {
        let node: NodeID
        let entry: Int
        let scope: Int
        let family: IPFamily
        let standing: Standing
        let isReplica: Bool
        let rank: UInt64
    }

    /// How likely an address is to answer, the best first.
    private enum Standing: Comparable {
        case reached, lost, down
    }

    package static let maxNames = 20_000
    /// The most IPv4 addresses in one answer. More might not fit 512 bytes, and a resolver that retries over TCP does
    /// not reach Felt.
    package static let maxAddresses = 16
    package static let maxIPv6Addresses = 10

    let own: NodeID
    package private(set) var listings: [NodeID: Listing] = [:]
    /// The choices for the names that may be ambiguous, or were so a short time ago.
    package private(set) var choices: [ScopedName: NameChoice]
    /// Nil before the first update.
    private var machineNames: MachineNames?
    private var awaited: Set<NodeID> = []
    /// See `MachineNames.owners`.
    private var machineLabels: [NameLabel: Set<NodeID>] = [:]

    /// - Parameter choices: those of an earlier instance.
    package init(own: NodeID, choices: [ScopedName: NameChoice] = [:]) {
        self.own = own
        self.choices = choices
    }

    /// When `update` must be called even without a change.
    package var nextDeadline: Instant? {
        awaited.isEmpty ? choices.values.lazy.compactMap(\.contest?.holdEnd).min() : nil
    }

    /// The lists of the other machines, and the choices.
    package var snapshot: NameSnapshot {
        NameSnapshot(lists: listings.filter { $0.key != own }.map(\.value.machine.list), choices: choices)
    }

    package var count: Int { listings.values.reduce(0) { $0 + $1.entries.count } }

    /// Whether a machine has a container with its own name, which then gets the bare name.
    package func isTaken(_ label: NameLabel) -> Bool {
        machineLabels[label]?.contains { listings[$0]?.entries.contains { $0.label == label } == true } == true
    }

    /// The reasons why names are left out, one sentence each.
    package var problems: [String] {
        var problems = listings.values.filter { $0.label == nil && !$0.entries.isEmpty }.map {
            "the machine \(quoted($0.machine.name)) cannot be part of a name; give it a --name with 1 to "
                + "\(NameLabel.maxBytes) ASCII characters before the first dot"
        }
        if listings.values.contains(where: { $0.entries.count < $0.published }) {
            problems.append(
                "the cluster exceeds its limit of \(Self.maxNames) names, so the longest lists are cut; use fewer names"
            )
        }
        return problems.sorted()
    }

    /// Replaces the machines. Only the names of changed machines are decided again.
    /// - Parameter awaited: the machines whose lists are yet to come. The choices that involve them stay as they are.
    /// - Returns: the machines whose `hosts` may differ now.
    package mutating func update(
        _ machines: [NodeID: Machine], names: MachineNames = MachineNames(), awaited: Set<NodeID> = [], at now: Instant
    )
        -> Set<NodeID>
    {
        let former = listings
        var changed: Set<NodeID> = []
        var affected = Set(choices.lazy.filter { $0.value.contest?.holdEnd.map { $0 <= now } == true }.map(\.key.label))
        if awaited != self.awaited { affected.formUnion(choices.keys.map(\.label)) }
        self.awaited = awaited
        if names != machineNames {
            let owners = names.owners
            if owners != machineLabels || machineNames == nil {
                affected.formUnion(choices.keys.map(\.label) + listings.values.flatMap { $0.entries.map(\.label) })
            }
            machineNames = names
            machineLabels = owners
        }
        for (node, listing) in listings where machines[node] != listing.machine {
            affected.formUnion(listing.entries.lazy.map(\.label))
            listings[node] = nil
            changed.insert(node)
        }
        for (node, machine) in machines where listings[node] == nil {
            let list = NameList(encoded: machine.list.body, in: machine.subnets)
            let hasTurned = machine.isHeard != former[node]?.machine.isHeard ?? true
            listings[node] = Listing(
                machine: machine, label: NameLabel(machine: machine.name), published: list.entries.count,
                marksReplicas: list.marksReplicas,
                turnedAt: hasTurned ? now : former[node]?.turnedAt)
        }
        let share = share
        for (node, listing) in listings where listing.entries.count != min(listing.published, share) {
            let entries = NameList(encoded: listing.machine.list.body, in: listing.machine.subnets).entries.prefix(
                share)
            affected.formUnion((listing.entries + entries).lazy.map(\.label))
            listings[node]?.entries = Array(entries)
            listings[node]?.answers = Array(repeating: 0, count: entries.count)
            changed.insert(node)
        }
        // A rival that no longer has the name may have left the cluster or the group.
        for (name, choice) in choices where choice.contest?.rivals.isDisjoint(with: changed) == false {
            affected.insert(name.label)
        }
        return affected.isEmpty ? changed : changed.union(select(affected, after: former, at: now))
    }

    /// A machine's names in the format of hosts(5): a file for each eighth of its subnet that has any, named after
    /// its first address.
    ///
    /// dnsmasq reads a changed file whole, and searches all names for each line. It also skips a line that another file
    /// has, and would lose it with that file. So the files are short, and an address always stays in the same one.
    /// - Parameter wildcard: the label that stands for all subdomains of a name.
    package func hosts(of node: NodeID, suffix: String, wildcard: String = "*") -> [String: String] {
        guard let listing = listings[node] else { return [:] }
        let length = (listing.machine.subnets[.v4]?.prefixLength ?? 0) + 3
        var files: [String: String] = [:]
        let scopes = listing.scopes
        for (entry, answers) in zip(listing.entries, listing.answers) {
            var names = ""
            for (place, scope) in scopes.enumerated() where answers >> place & 1 == 1 {
                let name = "\(ScopedName(entry.label, in: scope)).\(suffix)"
                names += " \(name)"
                if entry.hasSubdomains, scope != nil { names += " \(wildcard).\(name)" }
            }
            let file = Self.file(for: entry.address, length: min(length, 32))
            if !names.isEmpty { files[file, default: ""] += "\(entry.address)\(names)\n" }
        }
        return files
    }

    /// The name of the hosts file for an address. Runtimes count IPv6 addresses up from the start of the subnet, so the
    /// last byte spreads them over the files.
    private static func file(for address: AnyIPAddress, length: Int) -> String {
        switch address {
        case .v4(let address): "\(IPv4Address(bits: address.bits & ~(.max >> length)))"
        case .v6(let address): "\(IPv6Address(bits: address.bits & (.max << 64 | 0xE0)))"
        }
    }

    /// The most names that one machine may have, so that the cluster stays within `maxNames`.
    private var share: Int {
        var room = Self.maxNames
        for (place, count) in listings.values.map(\.published).sorted().enumerated() {
            let share = room / (listings.count - place)
            if count > share { return share }
            room -= count
        }
        return .max
    }

    // MARK: Choosing

    func isDisputed(_ label: NameLabel) -> Bool { machineLabels[label]?.isEmpty == true }

    /// Whether the machine's containers may answer for a name of its scopes.
    func admits(_ node: NodeID, to name: ScopedName) -> Bool {
        if let scope = name.scope { return !isDisputed(scope) }
        return machineLabels[name.label]?.contains(node) != false
    }

    /// Chooses the addresses for the names with these labels.
    /// - Parameter former: the listings before the change.
    /// - Returns: the machines for which the choice has changed.
    private mutating func select(_ labels: Set<NameLabel>, after former: [NodeID: Listing], at now: Instant)
        -> Set<NodeID>
    {
        var answers = listings.mapValues { listing in
            zip(listing.entries, listing.answers).map { labels.contains($0.label) ? 0 : $1 }
        }
        let earlier = candidates(for: labels, in: former)
        var current = candidates(for: labels, in: listings)
        for name in choices.keys where labels.contains(name.label) && current[name] == nil { current[name] = [] }
        for (name, all) in current {
            let best = all.map(\.standing).min()
            var chosen = all.filter { $0.standing == best }
            let mayBeAmbiguous = all.contains { $0.node != all[0].node } && !all.allSatisfy(\.isReplica)
            if let choice = choices[name], !awaited.isDisjoint(with: choice.machines) {
                // After an ambiguity, the missing list may show that it goes on.
                chosen.removeAll { choice.contest != nil || !choice.trusted.contains($0.node) }
            } else if mayBeAmbiguous || choices[name] != nil {
                var choice =
                    choices[name] ?? NameChoice(trusted: Self.trusted(earlier[name] ?? [], in: former, now: all))
                let holders = NameChoice.Holders(
                    machines: Set(chosen.map(\.node)), areReplicas: chosen.allSatisfy(\.isReplica),
                    areDown: best == .down)
                choice.update(holders, at: now) { mayReturn($0, to: name, contestedSince: $1, at: now) }
                choices[name] = mayBeAmbiguous || choice.contest != nil ? choice : nil
                let machines = choice.answer
                chosen.removeAll { !machines.contains($0.node) }
            }
            chosen.sort { $0.rank < $1.rank }
            for (family, limit) in [(IPFamily.v4, Self.maxAddresses), (.v6, Self.maxIPv6Addresses)] {
                for candidate in chosen.filter({ $0.family == family }).prefix(limit) {
                    answers[candidate.node]?[candidate.entry] |= 1 << candidate.scope
                }
            }
        }
        let changed = answers.filter { listings[$0.key]?.answers != $0.value }
        for (node, new) in changed { listings[node]?.answers = new }
        return Set(changed.keys)
    }

    /// The machines to which a name has led, when it first may be ambiguous. None if they had only counted as replicas
    /// until an upgrade showed that they are not.
    private static func trusted(_ earlier: [Candidate], in former: [NodeID: Listing], now current: [Candidate]) -> Set<
        NodeID
    > {
        let machines = Set(earlier.map(\.node))
        let wasMistaken = current.contains {
            !$0.isReplica && machines.contains($0.node) && former[$0.node]?.marksReplicas == false
        }
        return wasMistaken && machines.count > 1 ? [] : machines
    }

    private func candidates(for labels: Set<NameLabel>, in listings: [NodeID: Listing]) -> [ScopedName: [Candidate]] {
        let seed = UInt64(truncatingIfNeeded: own.bits >> 64)
        var candidates: [ScopedName: [Candidate]] = [:]
        for (node, listing) in listings {
            let scopes = listing.scopes
            for (index, entry) in listing.entries.enumerated() where labels.contains(entry.label) {
                let standing: Standing = !listing.machine.isLive ? .down : entry.isLost ? .lost : .reached
                let bits = entry.address.v6?.bits ?? UInt128(entry.address.v4?.bits ?? 0)
                let tier: UInt64 = node == own ? 0 : 1
                let rank = tier << 62 | Mixing.mix(seed ^ UInt64(truncatingIfNeeded: bits ^ bits >> 32)) >> 2
                for (place, scope) in scopes.enumerated() {
                    let name = ScopedName(entry.label, in: scope)
                    guard admits(node, to: name) else { continue }
                    // Adding a guest on a second machine is how it gets a second way.
                    let candidate = Candidate(
                        node: node, entry: index, scope: place, family: entry.address.family, standing: standing,
                        isReplica: entry.isShared || entry.guest != nil, rank: rank)
                    candidates[name, default: []].append(candidate)
                }
            }
        }
        return candidates
    }

    /// Whether a name must wait for a machine that has lost it. It need not if the machine has left the cluster or the
    /// group, or if the ambiguity was only late news of a move or a failover.
    private func mayReturn(_ node: NodeID, to name: ScopedName, contestedSince began: Instant?, at now: Instant) -> Bool
    {
        // After a boot, this machine has no list until its containers run.
        guard let listing = listings[node] else { return node == own }
        guard !listing.machine.subnets.isEmpty, listing.scopes.contains(name.scope), admits(node, to: name) else {
            return false
        }
        guard let began else { return true }
        let machine = listing.machine
        let delay = machine.delay
        guard !machine.isHeard else {
            let hasJustReturned = listing.turnedAt.map { now < $0 + NewsDelay.afterReturn } == true
            return began + max(delay.list, hasJustReturned ? NewsDelay.afterReturn : .zero) <= now
        }
        // The overlap was real if the machine still ran after this time.
        let certain = began + delay.list
        let turnedAt = listing.turnedAt ?? began
        guard machine.isInDoubt else { return certain <= turnedAt }
        return certain + delay.failure <= turnedAt || certain <= machine.lastHeard ?? began
    }
}
