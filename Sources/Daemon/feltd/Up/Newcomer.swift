internal import Addressing
internal import Agent
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Health
internal import Inspection
internal import Keys
internal import LeaseStore
internal import Node
internal import POSIX
internal import Problems
internal import Settings
internal import StateFiles

/// Watches this machine's feltd for `feltd up`, until its containers can reach those of the other machines.
struct Newcomer {
    private let settings: FeltdConfiguration
    /// Whether the operator has just given --join.
    private let isJoining: Bool
    /// Whether the operator has just given --subnet.
    private let isPinning: Bool
    /// The subnet that the machine held before the command. Nil if it had none.
    private let previousSubnet: IPv4Block?
    /// Whether the operator only changes a setting, at a terminal that others may see. Scripts still get the token.
    private let hidesToken: Bool
    private static let startTimeout = Duration.seconds(60)
    private static let recoveryGreeting = """
        This machine has NOT joined: it was given the recovery line, which is not an invitation.
        To replace a lost admin with this machine, run here:
          sudo leasectl access recover -
        To add it as an ordinary member, paste the line that `leasectl invite` prints on the admin.
        """

    /// Call this before feltd starts.
    init(_ settings: FeltdConfiguration, given: [Setting: [String]], showsToken: Bool = true) {
        self.settings = settings
        isJoining = given[.join] != nil
        isPinning = given[.subnet] != nil
        let stored = try? StoredCluster(database: StateDirectory(settings.stateDirectory)[.database])
        previousSubnet = stored?.leases.first(where: \.isSelf)?.subnet
        let hasRun = StateDirectory(settings.stateDirectory).has(.identity)
        let changesSetting = hasRun && !given.isEmpty && !isJoining
        hidesToken = !showsToken || changesSetting && isatty(STDOUT_FILENO) == 1
    }

    private func connect() throws(ControlClientError) -> ControlClient {
        try ControlClient(path: settings.runDirectory + "/feltd.sock", timeout: 5)
    }

    var status: StatusInfo? { try? connect().call(ControlMethods.status) }
    var isRunning: Bool { (try? connect()) != nil }

    var runsThisRelease: Bool { (try? connect().call(ControlMethods.version))?.version == ControlProtocol.release }

    /// How far the machine belongs to the token's cluster.
    var standing: ServiceFiles.Standing {
        guard let status, status.state != .departed, status.cluster == settings.token?.clusterID.hexadecimal,
            let info = try? connect().call(ControlMethods.access), info.refusal == nil
        else { return .outside }
        let isListed = info.machines.contains { $0.nodeID == status.nodeID && [.listed, .admin].contains($0.state) }
        if status.peers.alive > 0, isListed || !info.managed { return .inTouch }
        return isListed ? .listed : .outside
    }

    /// Waits until feltd has looked for its cluster, and ends an earlier `leasectl leave`.
    func rejoin() {
        let deadline = ContinuousClock.now + Self.startTimeout
        while ContinuousClock.now < deadline {
            if let status, ![.joining, .listening].contains(status.state) { return rejoin(status) }
            usleep(100_000)
        }
    }

    private func rejoin(_ status: StatusInfo) {
        guard isJoining, status.state == .departed else { return }
        _ = try? connect().call(ControlMethods.reserve, LeaseRequest(subnet: "any"))
    }

    /// Whether the machine has left its cluster, and the command does not bring it back.
    private func staysAway(_ status: StatusInfo?) -> Bool { !isJoining && status?.state == .departed }

    /// The message for the operator of a machine that has left.
    var departure: String {
        "this machine has left its cluster. To return, run `sudo \(leasectl) reserve self any --wait`; "
            + "to join another cluster, run its join command."
    }

    private var leasectl: String { "leasectl" + (settings.instance.name.map { " --instance \($0)" } ?? "") }

    /// The members refuse such a machine until it has been made the admin, so their refusal is no failure.
    private var hasRecoveryLine: Bool { isJoining && settings.token?.isRecoveryLine == true }

    /// Whether the machine replaces another, and the admin has yet to hear of it.
    private func awaitsAdmin(_ status: StatusInfo?) -> Bool {
        status?.access?.approval != nil && settings.token?.isReplacement == true
    }

    /// Asks feltd until the goal is reached, the machine is refused or has left, or a minute is over.
    /// - Parameter end: another reason to stop waiting. Nil if there is none.
    /// - Returns: the last answer.
    func wait(end: () -> UpSnapshot? = { nil }, until isReached: (UpSnapshot) -> Bool) -> UpSnapshot {
        let start = ContinuousClock.now
        var notRefusedAt = start
        var hasExplained = false
        while true {
            let now = ContinuousClock.now
            let seen = snapshot(awaitsTests: now - start < Self.startTimeout / 4)
            if isReached(seen) || staysAway(seen.status) { return seen }
            if let last = end() { return last }
            // The first refusal may come from a member that is behind.
            if seen.state != .refused || awaitsAdmin(seen.status) { notRefusedAt = .now }
            if now - notRefusedAt > .seconds(2) || now - start > Self.startTimeout { return seen }
            if now - start > .seconds(5), !hasExplained {
                Self.explain("waiting for up to a minute: \(problem(seen))")
                hasExplained = true
            }
            if let status = seen.status { rejoin(status) }
            usleep(100_000)
        }
    }

    /// Tells a person at a terminal what takes so long.
    static func explain(_ delay: String) {
        if isatty(STDERR_FILENO) == 1 { _ = Feltd.end(StartFailure(delay), .text) }
    }

    /// Why the wait has failed, as a sentence.
    func problem(_ last: UpSnapshot) -> String {
        guard case .failure(let failure) = last.report else { return silence }
        let text = failure.description
        return text.hasSuffix(".") || text.hasSuffix("?") ? text : text + "."
    }

    /// The problem, and what feltd does about it.
    func outlook(_ last: UpSnapshot) -> String {
        if staysAway(last.status) { return problem(last) }
        return switch last.state {
        case .interrupted, .exited: problem(last)
        case _ where last.status?.unknownKeys != nil:
            "\(problem(last)) A member ignores its key file, so if it has missed a rotation, run "
                + "`echo TOKEN | feltd up --join -`"
        case .refused: "\(problem(last)) feltd keeps asking, and joins once it is approved"
        default: "\(problem(last)) feltd keeps trying; `leasectl doctor` finds the cause"
        }
    }

    private var silence: String {
        "no machine of the cluster answers; is UDP port \(settings.bindPort) open between the machines?"
    }

    /// Asks feltd, and changes nothing.
    /// - Parameter awaitsTests: whether a path that is still being tested counts as missing.
    func snapshot(awaitsTests: Bool = false) -> UpSnapshot {
        do throws(ControlClientError) {
            let client = try connect()
            let status = try client.call(ControlMethods.status)
            let members = try client.call(ControlMethods.members)
            return UpSnapshot(status, members: members, report: try report(status, members, client, awaitsTests))
        } catch {
            return UpSnapshot(.waiting, "\(error)")
        }
    }

    /// Returns the greeting for the operator, or as a failure what is still missing.
    private func report(_ status: StatusInfo, _ members: [MemberInfo], _ client: ControlClient, _ awaitsTests: Bool)
        throws(ControlClientError) -> Result<String, StartFailure>
    {
        if hasRecoveryLine, let access = status.access, access.refusal != nil || access.version == nil && !awaitsTests {
            return .success(Self.recoveryGreeting)
        }
        if let approval = status.access?.approval, !awaitsAdmin(status) {
            return .success("This machine waits for approval. To let it in, run on the admin:\n  \(approval)")
        }
        if let refusal = status.access?.refusal { return .failure(StartFailure(refusal)) }
        if staysAway(status) { return .failure(StartFailure(departure)) }
        let others = try client.call(ControlMethods.list).filter { !$0.isSelf }
        let peers = others.filter { $0.liveness == .alive }
        let invitation = Invitation(status) { try? client.call(ControlMethods.token).token }
        if peers.isEmpty, let problem = invitation.problem(joining: settings.joins, status) {
            return .failure(StartFailure(problem))
        }
        if let missing = missing(status, peers, awaitsTests) { return .failure(StartFailure(missing)) }
        let wanted = settings.pinnedSubnet == status.lease ? nil : settings.pinnedSubnet
        let holder = others.first { $0.subnet == wanted }
        if awaitsTests, isPinning, let wanted, holder == nil {
            return .failure(StartFailure("this machine is moving to \(wanted)"))
        }
        let reach = Reach(peers, members: members, contact: status.uplink?.contact)
        if let problem = reach.problem { return .failure(StartFailure(problem)) }
        if awaitsTests, let contact = reach.untestedContact {
            return .failure(StartFailure("the path to \(contact.shown) is being tested"))
        }
        var warnings = holder.map { [takenSubnetWarning(holder: $0, status)] } ?? []
        if isJoining, let id = settings.token?.invitationID,
            let unused = Invitation.warning(about: id, status, try client.call(ControlMethods.access))
        {
            warnings.append(unused)
        }
        let dnsNote = members.first { $0.nodeID == status.nodeID }?.dnsNote?.shown
        return .success(greeting(status, reach, invitation, warnings: warnings, dnsNote: dnsNote))
    }

    private func takenSubnetWarning(holder: LeaseInfo, _ status: StatusInfo) -> String {
        // `--unset subnet` would not do: the machine's record keeps the pin.
        let wayOut = status.lease.map { " To stay, run here:\n  sudo feltd up --subnet \($0)" } ?? ""
        return "--subnet \(holder.subnet) is taken by \(holder.node.shown). This machine moves there as soon as it is "
            + "free, and its containers then need new addresses.\(wayOut)"
    }

    /// Returns why this machine's containers cannot reach others yet, or nil if nothing is missing.
    private func missing(_ status: StatusInfo, _ peers: [LeaseInfo], _ awaitsTests: Bool) -> String? {
        let isReturning = isJoining && status.state == .departed
        guard status.ready, !isReturning else { return "this machine has no subnet yet (\(status.state))" }
        if let failure = status.dataplane.failures.first(where: { [.access, .filter].contains($0.subject) }) {
            return failure.message
        }
        if peers.isEmpty { return settings.joins.isEmpty ? nil : silence }
        guard awaitsTests, let peer = peers.first(where: { $0.path?.cause == .testing }) else { return nil }
        return "the path to \(peer.node.shown) is being tested"
    }

    private func greeting(
        _ status: StatusInfo, _ reach: Reach, _ invitation: Invitation, warnings: [String], dnsNote: String?
    ) -> String {
        let reported = (status.settingWarnings ?? []) + (status.dataplane.notes ?? [])
        // A file may have changed since feltd started.
        let unreported = settings.warnings.filter { warning in
            !reported.contains { $0.subject.rawValue == warning.input }
        }
        let sentences = reported.map { "\($0.subject) \($0.message)" } + unreported.map { "\($0.input) \($0.problem)" }
        let keyNote = status.unknownKeys.map { _ in "this machine \(Problem.keyFileIgnored.text); see `leasectl key`" }
        let notes = (sentences + [keyNote, dnsNote].compactMap(\.self)).map { "\nNote: \($0)" }.joined()
        let failures = status.dataplane.failures.map { "\($0.subject): \($0.message)" }
        let warnings = (failures + warnings).map { "\nWarning: \($0)" }.joined()
        let lease = (status.lease?.description ?? "none") + (status.pool.ipv6Subnet.map { " (IPv6: \($0))" } ?? "")
        let encryption = status.dataplane.encryption.map { "\nEncryption: \($0)." } ?? ""
        let port = status.dataplane.wireGuardPort.map {
            "\nWireGuard uses UDP port \($0); open it as well as \(settings.bindPort)."
        }
        let dnsmasq = (status.names == nil ? nil : Dnsmasq.problem).map {
            "\nNote: \($0), so containers' names do not resolve here; \(Dnsmasq.advice), then run `feltd up` again"
        }
        var given = (isJoining ? settings.token?.invitationID : nil).map { "\nIt was given the invitation \($0)." }
        if hasRecoveryLine {
            given = "\nIt was given the recovery line, which is not an invitation, and was a member already."
        }
        let nextSteps = [invitation.text(hidingToken: hidesToken), containerStep(status)].compactMap(\.self)
        return """
            \(status.node) has the subnet \(lease)\(reach.clause).\(reach.exceptions)\(given ?? "")\(encryption)\
            \(port ?? "")\(warnings)\(notes)\(dnsmasq ?? "")\(nextSteps.map { "\n\n" + $0 }.joined())
            """
    }

    /// The command that connects this machine's containers. Nil if their network has this subnet, or they need none.
    private func containerStep(_ status: StatusInfo) -> String? {
        guard status.lease != nil, settings.cniConfiguration == nil else { return nil }
        if let made = MadeNetwork(beside: StateDirectory(settings.stateDirectory)[.database]) {
            guard status.lease != previousSubnet || status.ownProblems.contains(.containersStale) else { return nil }
            let isLikeDocker = ["docker", "podman"].contains(made.runtime)
            let usualName = settings.instance.name.map { "felt-\($0)" } ?? (isLikeDocker ? "felt" : "felt0")
            let name = made.name == usualName ? "" : " --name \(made.name.asShellWord)"
            return "To move containers to this subnet, run here:\n  sudo \(leasectl) network \(made.runtime)\(name)"
        }
        // `docker` may be podman's wrapper, and Docker's snap has no `dockerd` in the PATH.
        let program = ["dockerd", "podman", "docker", "incus", "lxd"].first { Requirement.path(of: $0) != nil }
        let runtime = program.flatMap { $0 == "dockerd" ? nil : $0 } ?? "docker"
        let action = program == nil ? "install Docker and run" : "run"
        return "To connect containers, \(action) here:\n  sudo \(leasectl) network \(runtime)"
    }
}
