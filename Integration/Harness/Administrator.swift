internal import Glibc
internal import Testing

/// Follows the instructions of `leasectl doctor` as a user would who pastes them into a shell on the machine. Felt's
/// files are at their usual places there.
///
/// systemd and ssh do not work between namespaces. Scripts with their names record how they were called, and this class
/// does the work: it restarts feltd, and runs commands on the other node.
final class Administrator {
    private unowned let lab: Lab
    private var machines: [String: Machine] = [:]
    private var tools: String { "\(lab.folder)/tools" }
    /// Recorded calls that need no action.
    private(set) var calls: [String] = []
    /// What doctor has advised when a remedy last ran it on another machine.
    private(set) var remoteAdvice: [String] = []
    /// The services besides feltd that remedies have started, by node and unit: "n1 felt-dns".
    private(set) var services: [String: BackgroundProcess] = [:]
    /// Runs doctor on a node.
    var examine: (Node) throws -> DoctorReport = { try $0.doctor() }

    private static let names = [
        "apt-get", "feltd", "hostnamectl", "journalctl", "networkctl", "nmcli", "podman", "ssh", "systemctl",
        "timedatectl",
        "udevadm",
    ]

    init(_ lab: Lab) { self.lab = lab }

    /// Expects a finding of doctor on a node, by default the first one.
    /// - Parameters:
    ///   - subject: the expected subject. Nil accepts any.
    ///   - words: parts of the description.
    ///   - isAlone: whether there must be no other finding.
    @discardableResult func find(
        _ id: String, of subject: String? = nil, saying words: [String] = [], isAlone: Bool = false,
        on node: Node? = nil
    ) throws -> DoctorReport.Finding {
        let report = try examine(node ?? lab.nodes[0])
        let finding = try #require(report.finding(id), "\(report)")
        #expect(!isAlone || report.ids == [id], "\(report)")
        #expect(subject == nil || finding.subject == subject, "\(report)")
        #expect(words.allSatisfy(finding.what.contains), "\(report)")
        return finding
    }

    /// Expects a finding, follows doctor's instructions, waits until the finding is gone, and checks by packets that
    /// containers reach each other and strangers reach none. What was closed before the commands ran must stay closed.
    /// The first parameters are those of `find`.
    /// - Parameters:
    ///   - packets: what packets must show afterwards.
    ///   - byHand: does what the remedy's comment says. It gets the remedy and the output of its commands.
    func fix(
        _ id: String, of subject: String? = nil, saying words: [String] = [], isAlone: Bool = false,
        on node: Node? = nil, packets: PacketCheck = PacketCheck(),
        byHand: (_ fix: String, _ output: String) async throws -> Void = { _, _ in }
    ) async throws {
        let node = node ?? lab.nodes[0]
        let finding = try find(id, of: subject, saying: words, isAlone: isAlone, on: node)
        let closed = try await ClosedPaths(in: lab)
        let output = try await carryOut(finding.fix, on: node).output
        try await closed.checkStillClosed(after: finding.fix)
        try await byHand(finding.fix, output)
        try await waitUntil("\(id) is cured by: \(finding.fix)", examine(node)) {
            !$0.findings.contains { $0.id == id && $0.subject == finding.subject }
        }
        try await lab.checkPackets(packets)
    }

    /// Runs a remedy on a node, including what it asks of systemd and of other nodes.
    @discardableResult func carryOut(_ remedy: String, on node: Node? = nil) async throws -> Command {
        let node = node ?? lab.nodes[0]
        let machine = try await machine(of: node)
        let noted = "\(node.folder)/calls"
        try writeText("", to: noted, mode: 0o644)
        // Puts the configuration files that doctor has read at their usual places. The lab's own files are out of
        // reach.
        let files = "\(node.folder)/root/etc"
        let machineID = node.bindMachineID ?? "\(node.folder)/machine-id"
        if node.bindMachineID == nil { try writeText("", to: machineID, mode: 0o644) }
        let mount = fileExists(files) ? "mount --bind \(files) /etc" : "mount --bind \(machineID) /etc/machine-id"
        let script = "\(mount); exec sh -euc \"$1\""
        let command = try machine.mustRun(
            ["unshare", "--mount", "sh", "-euc", script, "sh", remedy],
            environment: [
                "PATH": "\(tools):\(Binaries.folder):/usr/sbin:/usr/bin:/sbin:/bin", "CALLS": noted,
                "LOG": node.logFile,
            ])
        for call in try readText(noted).split(separator: "\n") { try await carryOut(call: String(call), on: node) }
        return command
    }

    private func carryOut(call: String, on node: Node) async throws {
        let words = call.split(separator: " ", maxSplits: 2).map(String.init)
        switch words.first {
        case "systemctl" where words.last == "feltd":
            if let daemon = node.daemon {
                if words[1] == "start", daemon.status == nil { return }
                // As systemd does, for a process that is stopped.
                if daemon.status == nil { kill(daemon.pid, SIGCONT) }
                try node.stop()
            }
            if words[1] != "stop" { try await node.bringUp() }
        case "systemctl" where words.last == "felt-dns":
            try services.removeValue(forKey: "\(node.name) felt-dns")?.stop()
            services["\(node.name) felt-dns"] = try node.serveNames()
        case "systemctl" where call.hasPrefix("systemctl enable --now felt-names@"):
            let runtime = String(call.split(separator: "@")[1])
            services["\(node.name) felt-names@\(runtime)"] = try await machine(of: node)
                .start(["leasectl", "names", "watch", runtime], log: node.logFile)
        case "feltd" where words.count == 3 && words[1] == "up":
            let flags = words[2].split(separator: " ").map(String.init)
            if flags.first == "--backend" {
                node.options.backend = flags.last.flatMap(Backend.init)
            } else {
                node.options.extra += flags
            }
            try await node.restart()
        case "hostnamectl": node.calledName = words.last
        case "ssh":
            guard words.count == 3 else { throw LabError("\(call): no command") }
            try await answer(words[2], on: peer(at: words[1], from: node))
        default: calls.append(call)
        }
    }

    /// The machine at which a packet from a node to this address arrives. Its own firewall may drop the packet: an
    /// operator would have opened ssh there.
    private func peer(at address: String, from node: Node) throws -> Node {
        let owners = try lab.nodes.filter { try !$0.namespace.ip("-o address show to \(address)").lines.isEmpty }
        let taps = try owners.map { try PacketTap(in: $0.namespace) }
        let ping = try node.namespace.attempt(["ping", "-n", "-c", "1", "-w", "2", address])
        let reached = zip(owners, taps).first { _, tap in
            tap.take().contains { $0.target == address && $0.bytes.starts(with: [0x45, 0, 0, 84]) }
        }
        // A tap reads only IPv4.
        guard let peer = reached?.0 ?? (ping.succeeded && address.contains(":") ? owners.first : nil) else {
            throw LabError("ssh \(address): from \(node.name), that address leads to no machine of the lab")
        }
        return peer
    }

    /// Runs a remedy on a peer. If it runs doctor there, the remedies that doctor finds are carried out as well.
    private func answer(_ remedy: String, on peer: Node) async throws {
        guard remedy.hasPrefix("leasectl doctor") else {
            try await carryOut(remedy, on: peer)
            return
        }
        let report = try peer.doctor(remedy.split(separator: " ").dropFirst(2).map(String.init))
        remoteAdvice = report.findings.map(\.fix)
        guard !remoteAdvice.contains(where: { $0.contains("leasectl doctor") }) else {
            throw LabError("doctor on \(peer.name) sends the operator on to another doctor\n\(report)")
        }
        let blocked = [
            "gossip-blocked", "vxlan-blocked", "wireguard-blocked", "wireguard-silent", "one-way", "forward-drop",
        ]
        let remedies = Set(report.findings.filter { blocked.contains($0.id) }.map(\.fix))
        for remedy in remedies { try await carryOut(remedy, on: peer) }
    }

    private func machine(of node: Node) async throws -> Machine {
        if let machine = machines[node.name] { return machine }
        try makeFolder(tools)
        let script = """
            #!/bin/sh
            echo "${0##*/} $*" >>"$CALLS"
            case ${0##*/} in journalctl) cat "$LOG";; esac

            """
        for name in Self.names { try writeText(script, to: "\(tools)/\(name)", mode: 0o755) }
        let machine = try await Machine(node)
        machines[node.name] = machine
        return machine
    }
}

extension String {
    /// The command with which a remedy's comment ends, after its last colon.
    var commandInComment: String { split(separator: ": ").last.map(String.init) ?? "" }
}
