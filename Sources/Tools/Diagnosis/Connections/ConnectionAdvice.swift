internal import Addressing
package import ControlAPI
internal import Formats
internal import LeaseLedger

/// Suggests a rule for each denied connection, and names the receiving machine of each unanswered one.
package struct ConnectionAdvice {
    private let book: AddressBook
    private let access: AccessInfo?

    private static let maxRules = 8

    /// - Parameter access: nil if the roster is unknown.
    package init(_ book: AddressBook, access: AccessInfo?) {
        self.book = book
        self.access = access
    }

    package func paragraphs(on connections: [ConnectionInfo]) -> [String] {
        rules(connections) + questions(connections)
    }

    private func rules(_ connections: [ConnectionInfo]) -> [String] {
        let denied = connections.filter { $0.state == .denied && AllowRule.Service(parsing: $0.service) != nil }
        var wanted: [(ends: String, rule: String, services: [String])] = []
        var places: [String: Int] = [:]
        for connection in denied {
            guard let sender = book.machine(at: connection.fromAddress), !sender.isSelf,
                let receiver = book.owner(of: connection.toAddress), receiver.isSelf
            else { continue }
            // No rule opens a client.
            let container = book.container(at: connection.toAddress)
            guard container?.guest != .client else { continue }
            let rule = "allow \(word(for: sender)) \(container.map { "\($0.name)." } ?? "")\(word(for: receiver))"
            let place = places[rule] ?? wanted.count
            let reach = container == nil ? " to \(receiver.node) and all its containers" : ""
            if place == wanted.count { wanted.append((sender.node + reach, rule, [])) }
            places[rule] = place
            if !wanted[place].services.contains(connection.service) {
                wanted[place].services.append(connection.service)
            }
        }
        // So many ports are a scan, and no service.
        let shown = wanted.filter { $0.services.count <= Self.maxRules }.prefix(Self.maxRules)
        let paragraphs = shown.map { ends, rule, services in
            let list = services.joined(separator: ",")
            return "To allow \(list) from all containers of \(ends.shown), add this rule:\n  \(rule) \(list)"
        }
        return paragraphs
            + (shown.count < wanted.count ? ["Further denials have no rule here; see `leasectl allow --help`."] : [])
    }

    /// The word for a machine in a rule: its name in the roster, unless that may mean something else.
    private func word(for lease: LeaseInfo) -> String {
        let machines = access?.machines.filter { $0.knock == nil } ?? []
        let name = machines.first { $0.nodeID == lease.nodeID }?.node ?? lease.node
        let taken = ["all", NodeChoice.own] + machines.flatMap(\.groups)
        let namesakes = machines.filter { $0.state != .removed && $0.node.lowercased() == name.lowercased() }
        let isPlain = !name.isEmpty && name.first != "-" && name.allSatisfy(\.isOfPlainName)
        return isPlain && namesakes.count <= 1 && !taken.contains(name.lowercased()) ? name : lease.nodeID.short
    }

    private func questions(_ connections: [ConnectionInfo]) -> [String] {
        let unanswered = connections.filter { $0.state == .unanswered && book.owner(of: $0.toAddress)?.isSelf == false }
        let machines = Set(unanswered.compactMap(\.toNode)).sorted().map(\.shown)
        guard !machines.isEmpty else { return [] }
        let reason = access?.managed == true ? "Only the receiver knows what it denies" : "The receiver may know more"
        return ["\(reason). For the unanswered connections, run on \(machines.listed(8)):\n  sudo leasectl connections"]
    }
}
