internal import Addressing
internal import ControlAPI
internal import Inspection
internal import POSIX
internal import StateFiles
internal import Terminal

/// `leasectl network docker --compose`: makes the lease Docker's address pool. `DockerDefaults` composes the new file.
struct ComposeSetup {
    let lease: LeaseVariables
    let daemonFile: String
    let daemon: LocalDaemon

    /// Whether an earlier run has given Docker's networks parts of a lease. Then that is kept up to date.
    func isInUse() throws -> Bool { try readDefaults().hasPool(of: lease) }

    /// - Returns: nil for a dry run.
    func run(dryRun: Bool) throws -> NetworkOutcome? {
        let version = try DockerNetwork.serverVersion()
        let usesNftables = try DockerNetwork.usesNftables()
        // Every new project would fail.
        let refusesIPv6 = usesNftables && lease.ipv6Subnet != nil && DockerIPv6.lacksForwarding(daemonFile: daemonFile)
        if refusesIPv6 { Console.note("the containers get only IPv4: \(DockerIPv6.advice)") }
        let file = try readDefaults()
        let text = try file.text(
            for: lease, release: Int(version.prefix { $0 != "." }) ?? 0,
            isFirewallOfNftables: usesNftables, refusesIPv6: refusesIPv6,
            bridgeAddress: try lease.otherAddress(of: LeaseVariables.dockerBridge))
        if dryRun {
            Console.print(text)
            return nil
        }
        var result = NetworkResult(runtime: "docker", network: "every Compose project's", subnet: "\(lease.subnet)")
        if Array(text.utf8) != file.contents {
            // dockerd does not start if an interface covers its whole pool.
            try lease.checkFree(forNetworksOf: DockerDefaults.networkLength(in: lease.subnet))
            try file.checkRoutes(over: lease, docker: ProgramVersion(in: version))
            try replace(file, with: text)
            result.state = .changed
        }
        MadeNetwork.forget(beside: daemon.database)
        // A link, such as one to a configuration manager's file, may later lead elsewhere.
        let path = daemonFile.hasPrefix("/") ? daemonFile : Files.resolved(daemonFile)
        ComposePool.remember(lease.subnet, in: path, beside: daemon.database)
        daemon.enableNames(of: .docker, explains: result.state == .changed)
        return NetworkOutcome(result: result)
    }

    private func readDefaults() throws -> DockerDefaults {
        try DockerDefaults(reading: daemonFile, earlierPools: ComposePool(beside: daemon.database).subnets)
    }

    private func replace(_ file: DockerDefaults, with text: String) throws {
        try Files.makeDirectories(Files.parent(of: file.resolvedPath))
        if try !file.hasPool(of: lease) || !Files.exists(file.copy) {
            // Also if there was no file. Otherwise the next change would keep Felt's own text as the original.
            try Files.write(file.contents ?? Array("{}\n".utf8), to: file.copy, mode: file.mode)
            Console.note("kept a copy of \(daemonFile) as \(file.copy)")
        }
        try Files.write(Array(text.utf8), to: file.resolvedPath, mode: file.mode)
        if let previous = try file.otherPools(than: lease) {
            Console.note("replaced default-address-pools in \(daemonFile), which was \(previous)")
        }
        Console.note(
            "wrote \(daemonFile); now `systemctl restart docker`, and `docker compose down && docker compose up -d`")
    }
}
