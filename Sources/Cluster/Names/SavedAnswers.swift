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
        /// Nil for every caller. This machine's own resolver may have asked for any of them.
        package let client: AnyIPAddress?
        package let address: AnyIPAddress
    }

    private struct Answer: Hashable {
        let call: Call
        let label: NameLabel
    }

    /// The machines whose lists may be outdated.
    private var unconfirmed: Set<NodeID> = []
    /// For each unconfirmed machine that is heard, the time by which its current list will have arrived.
    private var confirmations: [NodeID: Instant] = [:]
    /// If there is an uplink before this time, no saved list comes into use.
    private var silenceEnd: Instant?
    private var answers: Set<Answer> = []
    /// The `answers` whose clients have asked for the name again since.
    private var renewed: Set<Answer> = []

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
            let answer = Answer(
                call: Call(client: try? AnyIPAddress(parsing: words[3]), address: address), label: label)
            answers.insert(answer)
            if words[0] == "renewed" { renewed.insert(answer) }
        }
    }

    package var text: String {
        let lines = answers.map { answer in
            let state = renewed.contains(answer) ? "renewed" : "answer"
            return "\(state) \(answer.label) \(answer.call.address) \(answer.call.client?.description ?? "any")\n"
        }
        return (unconfirmed.map { "list \($0)\n" } + lines).sorted().joined()
    }

    /// Whether `note` has no use for answers.
    package var isEmpty: Bool { unconfirmed.isEmpty && answers.isEmpty }
    package var blocked: Set<Call> { Set(answers.map(\.call)) }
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
        let own = answers.filter { $0.call.client == nil || $0.call.client == source }
        renewed.formUnion(own.filter { $0.label == name.label && !listing.has($0.label, at: $0.call.address) })
        forget(own.filter { $0.call.address == address && !listing.has($0.label, at: address) })
        guard unconfirmed.contains(machine), answers.count < Self.maxAnswers else { return }
        let isContainer = source.family == address.family && subnets.contains { $0.hasContainer(at: source) }
        answers.insert(Answer(call: Call(client: isContainer ? source : nil, address: address), label: name.label))
    }

    /// - Parameters:
    ///   - distant: the members beyond the LAN.
    ///   - hasUplink: whether any of them is heard.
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
        forget(
            answers.filter { current(at: $0.call.address, in: directory)?.has($0.label, at: $0.call.address) == true })
    }

    /// The clients that may still call an outdated address, one sentence each.
    package func problems(in directory: NameDirectory, own: NodeID) -> [String] {
        answers.subtracting(renewed).compactMap { answer in
            guard let listing = current(at: answer.call.address, in: directory),
                listing.entries.contains(where: { $0.label == answer.label })
            else { return nil }
            let container = directory.listings[own]?.entries.first { $0.address == answer.call.client }
            guard answer.call.client == nil || container != nil else { return nil }
            let client = container?.label.description ?? "a program"
            return "\(client) got \(answer.call.address) for \(answer.label) on \(quoted(listing.machine.name)) before "
                + "the uplink returned; that address is outdated and blocked, so restart it"
        }.sorted()
    }

    /// The list of the machine that has this address. Nil if it is not confirmed.
    private func current(at address: AnyIPAddress, in directory: NameDirectory) -> NameDirectory.Listing? {
        directory.owner(of: address).flatMap { unconfirmed.contains($0.key) ? nil : $0.value }
    }

    private mutating func forget(_ ended: Set<Answer>) {
        answers.subtract(ended)
        renewed.subtract(ended)
    }
}

extension NameDirectory {
    fileprivate func owner(of address: AnyIPAddress) -> (key: NodeID, value: Listing)? {
        listings.first { $0.value.machine.subnets.contains { $0.contains(address) } }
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
