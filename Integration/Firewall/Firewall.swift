internal import Glibc

/// A firewall with the default configuration of its package.
enum Firewall: CaseIterable {
    case ufw, firewalld

    /// Each call of firewall-cmd starts Python, and a change takes several. On a busy machine that adds up to minutes.
    static let timeout = Duration.seconds(240)

    /// Lets the machine's feltd find its firewalld.
    static func prepare(_ machine: Machine) {
        let node = machine.node
        node.options.environment["DBUS_SYSTEM_BUS_ADDRESS"] = "unix:path=\(node.folder)/bus"
        node.options.environment["PATH"] = machine.environment["PATH"]
    }

    /// - Returns: the processes that must keep running for it.
    func start(on machine: Machine) async throws -> [BackgroundProcess] {
        guard self == .firewalld else {
            // ufw ignores PATH, and an old iptables cannot read the ports in the rules of a later one. The machine has
            // an /etc of its own.
            for name in ["iptables", "ip6tables"].flatMap({ [$0, "\($0)-save", "\($0)-restore"] }) {
                if let other = otherProgram(name) {
                    try machine.mustRun(["ln", "-sf", other, "/etc/alternatives/\(name)"])
                }
            }
            // The copy of /etc holds whatever rules the host's owner has given ufw.
            try machine.mustRun(["sh", "-c", "cp /usr/share/ufw/iptables/user*.rules /etc/ufw"])
            try machine.mustRun(["ufw", "--force", "enable"])
            return []
        }
        let node = machine.node
        let configuration = "\(node.folder)/bus.conf"
        try writeText(
            """
            <busconfig>
              <type>system</type>
              <listen>unix:path=\(node.folder)/bus</listen>
              <auth>EXTERNAL</auth>
              <policy context="default">
                <allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>
              </policy>
            </busconfig>

            """, to: configuration, mode: 0o644)
        let environment = node.options.environment
        unlink("\(node.folder)/bus")
        let bus = try machine.start(
            ["dbus-daemon", "--nofork", "--config-file=\(configuration)"], log: "\(node.folder)/bus.log")
        try await waitUntil("the bus is there") { fileExists("\(node.folder)/bus") ? nil : bus.log }
        let daemon = try machine.start(
            ["firewalld", "--nofork", "--nopid"], environment: environment, log: "\(node.folder)/firewalld.log")
        try await waitUntil("firewalld answers", within: Self.timeout) {
            let state = try machine.run(["firewall-cmd", "--state"], environment: environment)
            return state.succeeded ? nil : state.report + daemon.log
        }
        return [bus, daemon]
    }
}
