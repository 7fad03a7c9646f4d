internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Dataplane
internal import Diagnosis
internal import Formats
internal import Glibc
internal import Inspection
internal import Netlink
internal import POSIX
internal import Terminal

struct Connections: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "connections", abstract: "Show this machine's open and denied connections.",
        discussion: """
            Shows the connections between this machine or its containers and other machines. It reads this machine's \
            kernel, and asks no other machine. Felt's own probes are left out.

            STATE is open if the other side has replied, and unanswered if not. Ended connections vanish within \
            minutes. denied means that this machine's allow rules have dropped COUNT packets, within the last ten \
            minutes and since the rules were last written. Only the receiver denies: the sender shows unanswered.

            To see bytes too, run `sysctl net.netfilter.nf_conntrack_acct=1`. That counts for new connections.

            Example: leasectl connections db.office
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Argument(
        help: ArgumentHelp("Only the connections of this machine, container or address.", valueName: "node|container"),
        completion: Completion.nodes)
    var target: String?

    func run() throws {
        try options.checkFormat()
        let (leases, stored) = try options.leases()
        let book = AddressBook(leases: leases, names: (try? options.connect().names()) ?? [])
        let isSelected = try target.map(book.selection)
        let members = try options.read(ControlMethods.members, NoParameters(), offline: \.members)
        let network = try stored?.dataplane(of: options.instance) ?? ownPlan()
        var list = ConnectionList(
            book, probePorts: Set(members.compactMap(\.address?.port)), timeouts: FlowTimeouts())
        let denials = try readKernel(into: &list, network: network.network)
        let connections = list.connections(of: isSelected ?? { _ in true })
        try options.print(connections, name: { "\($0.from) \($0.to) \($0.service)" }) {
            Self.table(connections, isWide: $0)
        }
        if [.table, .wide].contains(options.output), !options.noHeaders {
            let access = try? options.read(ControlMethods.access, NoParameters(), offline: \.access)
            for paragraph in ConnectionAdvice(book, access: access).paragraphs(on: connections) {
                Console.print("\n\(paragraph)\n")
            }
        }
        guard let denials else {
            return Console.note("denials are unknown: this kernel, or an earlier feltd, does not note them")
        }
        if denials.isFull { Console.note("some denials are missing: the kernel has no room to note more") }
    }

    /// The daemon's plan without the entries for peers.
    private func ownPlan() throws -> DataplaneInfo {
        try options.connect().call(ControlMethods.dataplane, LeaseSelection(subnet: "0.0.0.0/32"))
    }

    /// - Returns: nil if the denials are unknown.
    private func readKernel(into list: inout ConnectionList, network: IPv4Block) throws -> Denials? {
        do {
            var isTracking = false
            for family in IPFamily.allCases {
                var socket = try FirewallSocket(family)
                let samples = try socket.flows { flow in
                    isTracking = true
                    return list.sample(of: flow)
                }
                for sample in samples { list.add(sample) }
            }
            if !isTracking { Console.note("the kernel tracks no connections here, so none can be shown") }
            let denials = try Denials.read(of: options.instance, in: network)
            for entry in denials?.entries ?? [] { list.add(entry) }
            return denials
        } catch {
            let advice = error.code == EPERM ? "run this with sudo" : "it needs the module nf_conntrack_netlink"
            throw ControlError(
                .failed, "the kernel does not list its connections (\(errorText(error.code))); \(advice)")
        }
    }

    private static func table(_ connections: [ConnectionInfo], isWide: Bool) -> Table {
        let hasBytes = connections.contains { $0.bytes != nil }
        let columns: [Table.Column] = ["FROM", "TO", "PORT", .state("STATE"), "COUNT", "LAST"]
        return Table(
            columns: columns + (hasBytes ? ["BYTES"] : []) + (isWide ? ["SOURCE", "DESTINATION"] : []),
            rows: connections.map { connection in
                let last = connection.lastSeconds < 2 ? "now" : "\(shortAge(connection.lastSeconds)) ago"
                var row = [
                    connection.from, connection.to, connection.service, connection.state.rawValue,
                    "\(connection.count)", last,
                ]
                if hasBytes { row.append(connection.bytes?.description ?? "-") }
                return isWide ? row + ["\(connection.fromAddress)", "\(connection.toAddress)"] : row
            })
    }
}
