package import Addressing
package import LeaseLedger

/// Keeps a client that has got an address from before the boot from reaching another container there. Such a list comes
/// from `ArchivedLists`, or from those of a neighbour.
///
/// A program such as nginx resolves a name once. So its calls to a saved address are blocked until the current list
/// confirms that address, or until the client resolves the name that has it now.
package struct SavedAnswers: Equatable, Sendable {
    /// The calls from a container to an address.
    package struct Call: Hashable, Sendable {
        /// Nil for every caller.
        package let client: AnyIPAddress?
        package let address: AnyIPAddress
    }

    private struct Answer: Hashable {
        /// The container that has asked. Nil for this machine's own resolver, which may have asked for anyone.
        var client: AnyIPAddress?
        let address: AnyIPAddress
        let label: NameLabel

        /// A client that has asked over the other family calls from an address that is not known yet.
        var call: Call { Call(client: client?.family == address.family ? client : nil, address: address) }
    }

    private enum State: Substring {
        case blocked = "answer"
        /// Blocked, but its client has asked for the name again since.
        case renewed
        /// Kept only while the address is blocked for all others.
        case confirmed
    }

    /// The machines whose lists may be outdated.
    private var unconfirmed: Set<NodeID> = []
    /// For each unconfirmed machine that is heard, the time by which its current list will have arrived.
    private var confirmations: [NodeID: Instant] = [:]
    /// If there is an uplink before this time, no saved list comes into use.
    private var silenceEnd: Instant?
    private var answers: [Answer: State] = [:]

    /// Each one is a rule of the firewall.
    private static let maxAnswers = 256

    /// - Parameter machines: those whose lists were saved before the boot.
    package init(afterBootWith machines: Set<NodeID>, at now: Instant) {
        unconfirmed = machines
        silenceEnd = now + ArchivedLists.silenceTime
    }

    /// - Parameter text: the `text` of an earlier instance.
    package init(text: String) {
        for words in text.split(separator: "\n").map({ $0.split(separator: " ") }) {
            if words.count == 2, let machine = NodeID(hexadecimal: words[1]) { unconfirmed.insert(machine) }
            guard words.count == 4, let label = NameLabel(words[1]), let address = try? AnyIPAddress(parsing: words[2]),
                answers.count < Self.maxAnswers
            else { continue }
            let answer = Answer(client: try? AnyIPAddress(parsing: words[3]), address: address, label: label)
            answers[answer] = State(rawValue: words[0])
        }
    }

    package var text: String {
        let lines = answers.map { answer, state in
            "\(state.rawValue) \(answer.label) \(answer.address) \(answer.client?.description ?? "any")\n"
        }
        return (unconfirmed.map { "list \($0)\n" } + lines).sorted().joined()
    }

    /// Whether `note` has no use for answers.
    package var isEmpty: Bool { unconfirmed.isEmpty && answers.isEmpty }
    package var blocked: Set<Call> { Set(answers.filter { $0.value != .confirmed }.keys.map(\.call)) }
    /// The calls that pass although their address is blocked for every caller.
    package var exempt: Set<Call> { Set(answers.keys.map(\.call).filter { $0.client != nil }).subtracting(blocked) }
    package var nextDeadline: Instant? { confirmations.values.min() }

    /// Takes note of an answer that a client has got.
    /// - Parameter subnets: this machine's. Any other source of a query may be a resolver that forwards it.
    package mutating func note(
        _ address: AnyIPAddress, for name: ScopedName, to source: AnyIPAddress, in subnets: [AnyIPBlock],
        from directory: NameDirectory
    ) {
        guard !isEmpty, let (machine, listing) = directory.owner(of: address) else { return }
        // Otherwise dnsmasq has answered from the former list.
        guard listing.has(name.label, at: address) else { return }
        let client = subnets.contains { $0.hasContainer(at: source) } ? source : nil
        let callers = [client, client.flatMap(directory.otherAddress) ?? client]
        for (earlier, state) in answers where state != .confirmed && !listing.has(earlier.label, at: earlier.address) {
            guard callers.contains(earlier.client) || callers.contains(earlier.call.client) else { continue }
            if earlier.address == address {
                answers[earlier] = nil
            } else if earlier.label == name.label {
                answers[earlier] = .renewed
            }
        }
        let answer = Answer(client: client, address: address, label: name.label)
        guard answers[answer] == nil else { return }
        if unconfirmed.contains(machine) {
            add(answer, as: .blocked, directory)
        } else if client != nil, blocked.contains(Call(client: nil, address: address)) {
            add(answer, as: .confirmed, directory)
        }
    }

    /// A full table gives up an exemption, if possible that of a container which has gone. It gives up no block.
    private mutating func add(_ answer: Answer, as state: State, _ directory: NameDirectory) {
        if answers.count >= Self.maxAnswers {
            let exemptions = answers.filter { $0.value == .confirmed }.keys
            let gone = exemptions.first { $0.client.flatMap(directory.ownLabel) == nil }
            guard let spare = gone ?? exemptions.first else { return }
            answers[spare] = nil
        }
        answers[answer] = state
    }

    /// - Parameters:
    ///   - distant: the members beyond the LAN.
    ///   - hasUplink: see `ArchivedLists.due`.
    package mutating func update(_ directory: NameDirectory, distant: Set<NodeID>, hasUplink: Bool, at now: Instant) {
        if hasUplink, silenceEnd.map({ now < $0 }) == true { unconfirmed = [] }
        unconfirmed.formIntersection(distant)
        var pending: [NodeID: Instant] = [:]
        for node in unconfirmed {
            guard let machine = directory.listings[node]?.machine, machine.isHeard else { continue }
            let due = confirmations[node] ?? now + max(machine.delay.list, NewsDelay.afterReturn)
            if due <= now { unconfirmed.remove(node) } else { pending[node] = due }
        }
        confirmations = pending
        identifyCallers(in: directory)
        for answer in answers.keys where isConfirmed(answer, by: directory) { answers[answer] = .confirmed }
        let closed = Set(blocked.filter { $0.client == nil }.map(\.address))
        answers = answers.filter { $1 != .confirmed || $0.client != nil && closed.contains($0.address) }
    }

    /// Every block, and what ends it, one sentence each.
    package func blocks(in directory: NameDirectory) -> [String] {
        let sentences = answers.filter { $0.value != .confirmed }.keys.map { answer in
            let caller = answer.call.client.map { directory.ownLabel(at: $0)?.description ?? "\($0)" }
            let start = "\(answer.address), the saved address of \(answer.label), is blocked for \(caller ?? "all")"
            if let (node, listing) = directory.owner(of: answer.address), unconfirmed.contains(node) {
                return "\(start) until feltd on \(quoted(listing.machine.name)) confirms it"
            }
            return "\(start) until \(caller ?? "a client") resolves the name that has it now"
        }
        return Set(sentences).sorted()
    }

    /// The clients that would reach their containers again after a restart, one sentence each.
    package func problems(in directory: NameDirectory) -> [String] {
        answers.filter { $0.value == .blocked }.keys.compactMap { answer in
            // An address has no owner after its machine has moved to another subnet.
            let machines = directory.owner(of: answer.address).map { [$0.key] } ?? Array(directory.listings.keys)
            let hasMoved = machines.contains { node in
                !unconfirmed.contains(node)
                    && directory.listings[node]?.entries.contains { $0.label == answer.label } == true
            }
            let container = answer.client.flatMap(directory.ownLabel)
            guard hasMoved, answer.client == nil || container != nil else { return nil }
            return "\(container?.description ?? "a program") got \(answer.address) for \(answer.label) before the "
                + "uplink returned; that address is outdated and blocked, so restart it"
        }.sorted()
    }

    /// A container often asks before this machine lists it.
    private mutating func identifyCallers(in directory: NameDirectory) {
        for (answer, state) in answers where answer.call.client == nil {
            guard let caller = answer.client.flatMap(directory.otherAddress) else { continue }
            answers[answer] = nil
            answers[Answer(client: caller, address: answer.address, label: answer.label)] = state
        }
    }

    private func isConfirmed(_ answer: Answer, by directory: NameDirectory) -> Bool {
        guard let (machine, listing) = directory.owner(of: answer.address) else { return false }
        return !unconfirmed.contains(machine) && listing.has(answer.label, at: answer.address)
    }
}

extension NameDirectory {
    private var ownEntries: [NameList.Entry] { listings[own]?.entries ?? [] }

    fileprivate func owner(of address: AnyIPAddress) -> (key: NodeID, value: Listing)? {
        listings.first { $0.value.machine.subnets.contains { $0.contains(address) } }
    }

    fileprivate func ownLabel(at address: AnyIPAddress) -> NameLabel? {
        ownEntries.first { $0.address == address }?.label
    }

    /// The address that one of this machine's containers has in the other family. Only a name that the container shares
    /// with no other shows it.
    fileprivate func otherAddress(of address: AnyIPAddress) -> AnyIPAddress? {
        let labels = Set(ownEntries.filter { $0.address == address }.map(\.label))
        let names = Dictionary(grouping: ownEntries.filter { labels.contains($0.label) }, by: \.label)
        let others = names.values.filter { $0.count == 2 }.joined().map(\.address)
        return others.first { $0.family != address.family }
    }
}

extension NameDirectory.Listing {
    fileprivate func has(_ label: NameLabel, at address: AnyIPAddress) -> Bool {
        entries.contains { $0.address == address && $0.label == label }
    }
}

extension AnyIPBlock {
    /// The machine itself has a subnet's first two addresses.
    fileprivate func hasContainer(at address: AnyIPAddress) -> Bool {
        let firstTwo = AnyIPBlock(containing: base, prefixLength: base.family == .v4 ? 31 : 127)
        return contains(address) && firstTwo?.contains(address) == false
    }
}
