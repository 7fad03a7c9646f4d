internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Diagnosis
internal import Formats
internal import Glibc
internal import Inspection
internal import Problems
internal import Terminal

extension GlobalOptions {
    /// Compares the kernel with what feltd or, while it is down, its database says.
    /// - Parameter address: reads only the entries for the subnet of this address.
    fileprivate func inspector(for address: AnyIPAddress? = nil) throws -> Inspector {
        let (leases, stored) = try leases()
        if let stored {
            return try Inspector(wanted: stored.dataplane(of: instance), leases: leases, isRunning: false)
        }
        // An address that nobody holds still needs the cluster's network.
        let subnet = address.map { address in leases.first { $0.contains(address) }?.subnet.description ?? "0.0.0.0/32"
        }
        let wanted = try connect().call(ControlMethods.dataplane, LeaseSelection(subnet: subnet))
        return try Inspector(wanted: wanted, leases: leases, isRunning: true)
    }

    /// The address of the machine that holds a lease. Nil if it is behind NAT at another site.
    fileprivate func machine(of lease: LeaseInfo) throws -> AnyIPAddress? {
        if let address = Site.certainAddress(of: lease) { return address }
        let (leases, stored) = try leases()
        let path = stored?.path ?? (try? connect().call(ControlMethods.status))?.store.path ?? database
        return Site.address(of: lease, among: leases, database: path, isRunning: stored == nil)
    }

    /// Seconds to wait for the answer to a ping into this lease.
    fileprivate func pingLimit(for lease: LeaseInfo?) -> Double {
        let onLAN = 2.0
        guard let lease, !lease.isSelf, let members = try? connect().call(ControlMethods.members) else { return onLAN }
        return onLAN + (members.answerDelay(of: lease.nodeID) / .seconds(1)).rounded()
    }

    fileprivate func target(_ text: String) throws -> TraceTarget {
        try TraceTarget(parsing: text, among: text.contains(":") ? leases().leases : [])
    }

    fileprivate func destination(_ text: String, ipv6: Bool) throws -> (address: AnyIPAddress, lease: LeaseInfo?) {
        try TraceTarget.destination(of: text, among: leases().leases, ipv6: ipv6) { try? containers(called: $0) }
    }
}

extension ProbeResult {
    fileprivate var words: String { message + (roundTripMilliseconds.map { " in \($0) ms" } ?? "") }
}

struct Trace: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "trace",
        abstract: "Show the path of a packet to a machine or container.",
        discussion: """
            Compares each step with what the kernel should do, and exits 5 if one differs. It reads the kernel of the \
            network namespace in which it runs, so run it where feltd runs. With a port, as in db:5432 or \
            10.244.9.2:53/udp, it also says whether the allow rules permit that port.

            Example: leasectl trace shop3 --probe
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Send a ping, too.")
    var probe = false
    @Flag(name: [.customShort("6"), .customLong("ipv6")], help: "Use the IPv6 address of the machine or container.")
    var ipv6 = false
    @Argument(
        help: ArgumentHelp(
            "A machine's name or nodeID, or a container's name or address.", valueName: "node|container"),
        completion: Completion.nodes)
    var target: String

    func run() throws {
        let asked = try options.target(self.target)
        let (target, owner) = try options.destination(asked.host, ipv6: ipv6)
        let machine = try owner.flatMap(options.machine)
        var inspector = try options.inspector(for: target)
        if let owner, machine == nil { inspector.peersElsewhere = [owner.nodeID] }
        var trace = try inspector.trace(target)
        for index in trace.steps.indices { trace.steps[index].wordFix(for: options.daemon.shell) }
        if let port = asked.port, let owner { trace.port = inspector.wanted.verdict(on: port, of: owner, at: target) }
        trace.guest = options.guest(at: target)
        if owner?.isSelf == true {
            trace.device = (try? options.connect().call(ControlMethods.guests))?.device(at: target)
        }
        if let port = asked.port, let device = trace.device { trace.port = port.verdict(on: device) }
        if probe {
            trace.probe = Progress.during("sending a packet to \(trace.owner ?? "\(target)")") {
                self.probe(trace, target, limit: options.pingLimit(for: owner))
            }
        }
        try options.print(trace, names: [trace.owner ?? "-"]) { _ in options.text(Table(facts: facts(trace, machine))) }
        if trace.kind == "unowned" { throw ExitCode(Status.notFound) }
        if !trace.isOK { throw ExitCode(Status.unhealthy) }
    }

    /// Pings the owner's gateway, the first address of its subnet. A node without containers has no gateway address:
    /// only its VXLAN device answers, at the subnet's base.
    private func probe(_ trace: TraceInfo, _ target: AnyIPAddress, limit: Double) -> ProbeResult? {
        guard trace.guest == nil, trace.device == nil else { return EchoProbe.run(to: target, limit: limit) }
        guard let subnet = trace.subnet else {
            return trace.kind == "outside" ? EchoProbe.run(to: target, limit: limit) : nil
        }
        var result = EchoProbe.run(to: subnet.base.advanced(by: 1), limit: limit)
        guard !result.ok, subnet.family == .v4, trace.kind == "peer", trace.steps.contains(where: { $0.name == "fdb" })
        else { return result }
        let base = EchoProbe.run(to: subnet.base, limit: limit)
        result.message +=
            base.ok
            ? "; the owner answers at \(base.target): the path works, its gateway address is missing (no container "
                + "runs there?) or filtered"
            : "; nor does the owner at \(base.target): is it up, and UDP to its VXLAN port allowed?"
        return result
    }

    private func facts(_ trace: TraceInfo, _ machine: AnyIPAddress?) -> [Table.Fact] {
        var owner = trace.kind == "outside" ? "none: outside the cluster's network" : "none: nobody holds it"
        if let name = trace.owner, let subnet = trace.subnet {
            let place = machine.map { "at \($0)" } ?? "behind NAT"
            owner = "\(name), \(subnet), \(place)" + (trace.kind == "own" ? ", this node" : "")
        }
        var facts: [Table.Fact] = [("Address", "\(trace.address)", .plain), ("Owner", owner, .plain)]
        if let guest = trace.guest?.guestWords ?? trace.device?.name {
            let remote =
                trace.guest?.guest == .client
                ? "takes no calls" : "has the services that `leasectl device` shows there"
            facts.append(("Guest", "\(guest), which \(trace.device.map { "is \($0.words)" } ?? remote)", .plain))
            if trace.device?.suspended == true {
                facts.append(("", "It is suspended after a restore; see `leasectl doctor`", .bad))
            }
        }
        for step in trace.steps {
            facts.append(
                (step.heading, "\(step.ok ? "ok" : "WRONG")  \(step.actual ?? "nothing")", step.ok ? .good : .bad))
            guard !step.ok else { continue }
            facts.append(("", "expected: \(step.expected)", .plain))
            if let problem = step.problem { facts.append(("", "problem: \(problem)", .plain)) }
            if let remedy = step.remedy { facts.append(("", "do: \(remedy)", .plain)) }
        }
        if let path = trace.path {
            facts.append(("Path", path.details, path.fault ? .bad : path.isProven ? .good : .doubtful))
            if let fix = path.cure, path.cause != .skipped {
                facts.append(("", "do: \(fix.text(for: options.daemon.shell))", .plain))
            }
        }
        if let access = trace.access {
            facts.append(("Access", access.words, access.rules.isEmpty ? .doubtful : .good))
        }
        if let port = trace.port { facts.append(("Port", port.words, port.allowed ? .good : .doubtful)) }
        if let probe = trace.probe {
            let text = "\(probe.ok ? "ok" : "FAILED")  \(probe.target) \(probe.words)"
            facts.append(("Probe", text, probe.ok ? .good : .bad))
        }
        return facts
    }
}

struct Ping: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "ping",
        abstract: "Ping a machine or container through the overlay.",
        discussion: """
            Says by which path the reply came, whether the allow rules deny other traffic, and how many packets were \
            lost. Exits 5 if there is no reply.

            Example: leasectl ping shop3
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Option(
        name: [.customShort("c", allowingJoined: true), .long],
        help: ArgumentHelp("How many packets, one a second.", valueName: "number"))
    var count = 1
    @Flag(name: [.customShort("6"), .customLong("ipv6")], help: "Use the IPv6 address of the machine or container.")
    var ipv6 = false
    @Argument(
        help: ArgumentHelp(
            "A machine's name or nodeID, or a container's name or address.", valueName: "node|container"),
        completion: Completion.nodes)
    var target: String

    func validate() throws {
        guard (1...3_600).contains(count) else { throw ValidationError("--count must be from 1 to 3600") }
    }

    func run() throws {
        let asked = try options.target(target)
        guard asked.port == nil else {
            throw ControlError(
                .badRequest, "\(quoted(target)): a ping has no port; leave it out, or use `leasectl trace`")
        }
        let (address, holder) = try options.destination(asked.host, ipv6: ipv6)
        guard let lease = holder else {
            throw ControlError(.notFound, "nobody holds \(address); see `leasectl list`")
        }
        let dataplane = try? options.connect().call(ControlMethods.dataplane, LeaseSelection(lease.subnet))
        let access = lease.isSelf ? nil : dataplane?.access(to: lease, at: address)
        let guest = options.guest(at: address)
        let limit = options.pingLimit(for: lease)
        let probed = probedAddress(address, of: lease, isTyped: (try? AnyIPAddress(parsing: asked.host)) != nil)
        var lost = 0
        for number in 0..<count {
            if number > 0 { sleep(1) }
            var result = EchoProbe.run(to: probed, limit: limit)
            if !result.ok { lost += 1 }
            if lost == count, isGateway(address, of: lease) {
                result.message += machineState(of: lease, isAtGateway: probed == address, limit: limit)
            }
            // The path may have changed since the last packet.
            result.path = (try? options.connect().call(ControlMethods.get, LeaseSelection(lease.subnet)))?.path
            result.access = access
            try options.print(result, names: [result.target]) { _ in
                let route = result.ok ? result.path?.route.map { ", \($0)" } : nil
                let text =
                    "\(guest?.guestWords.map { $0 + "," } ?? lease.node) at \(result.target): \(result.words)\(route ?? "")"
                return Table(facts: [(text, "", result.ok ? .good : .bad)]).text(headings: false)
                    + (number == count - 1 ? notes(on: result, guest, lost: lost) : "")
            }
        }
        if lost == count { throw ExitCode(Status.unhealthy) }
    }

    private func notes(on result: ProbeResult, _ guest: NameInfo?, lost: Int) -> String {
        var lines: [String] = []
        if !result.ok, let guest, result.path?.fault != true {
            let command = guest.guest == .client ? "client" : "doctor"
            lines.append(
                "It may be off, ignore pings, or be behind a firewall. Run `leasectl \(command)` on \(guest.node).")
        }
        if !result.ok, let path = result.path, path.fault { lines.append("The path is \(path.details)") }
        if let access = result.access, !access.unlimited {
            lines.append("This ping needs no rule. Other traffic is \(access.words)")
        }
        lines.append("\(count) sent, \(lost) lost (\(Int((100 * Double(lost) / Double(count)).rounded())) %)")
        return lines.map { $0.shown + "\n" }.joined()
    }

    private func isGateway(_ address: AnyIPAddress, of lease: LeaseInfo) -> Bool {
        !lease.isSelf && address == lease.block(in: .v4)?.base.advanced(by: 1)
    }

    /// A machine is pinged at its tunnel device, which has the subnet's base. The gateway's address exists only while
    /// containers run there.
    private func probedAddress(_ address: AnyIPAddress, of lease: LeaseInfo, isTyped: Bool) -> AnyIPAddress {
        guard !isTyped, !lease.lacksDevice, isGateway(address, of: lease) else { return address }
        return lease.block(in: .v4)?.base ?? address
    }

    /// Pings the machine outside the overlay, and returns the end of a sentence.
    private func machineState(of lease: LeaseInfo, isAtGateway: Bool, limit: Double) -> String {
        guard let machine = try? options.machine(of: lease) else { return "" }
        let lacksBridge = isAtGateway && lease.path?.isProven == true && lease.leaseClass != .used
        let absence =
            lease.lacksDevice ? "with host-gw it has no address in the overlay" : "it does not have this address"
        let reason = lacksBridge ? "\(absence) until a container runs there" : "`leasectl doctor` says why"
        return EchoProbe.run(to: machine, limit: limit).ok
            ? "; its machine answers at \(machine): \(reason)" : ", nor from its machine at \(machine)"
    }
}

struct Routes: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "routes",
        abstract: "Compare the kernel's routes with the leases.",
        discussion: """
            --diff shows only differences, also in the device, its address, neighbours and FDB entries. Exits with 5 \
            if there are any. Reads the kernel of the network namespace in which it runs: run it where feltd runs.

            Example: leasectl routes --diff
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Flag(help: "Show only differences, in all entries that feltd manages.")
    var diff = false

    func run() throws {
        let inspector = try options.inspector()
        let rows = diff ? try inspector.rows().filter { !$0.ok } : try inspector.routeRows()
        try options.print(rows, name: \.object) { isWide in
            let node = Table.Column("NODE", maxWidth: isWide ? nil : 20)
            return Table(
                columns: diff
                    ? ["KIND", "OBJECT", node, "EXPECTED", "ACTUAL"] : ["SUBNET", node, .state("OK"), "ROUTE"],
                rows: rows.map { row in
                    let (node, expected, actual) = (row.node ?? "-", row.expected ?? "-", row.actual ?? "-")
                    if diff { return [row.kind, row.object, node, expected, actual] }
                    let state =
                        row.ok ? "yes" : row.actual == nil ? "missing" : row.expected == nil ? "stale" : "differs"
                    return [row.object, node, state, row.actual ?? expected]
                })
        }
        if diff, !rows.isEmpty { throw ExitCode(Status.unhealthy) }
    }
}
