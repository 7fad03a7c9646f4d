internal import Addressing
internal import Agent
internal import ControlAPI
internal import Glibc
internal import POSIX

/// This machine, until its containers can reach those of the other machines.
struct Newcomer {
    private let settings: FeltdConfiguration
    /// Whether the operator has just given --join.
    private let isJoining: Bool
    /// Whether the operator only changes a setting, at a terminal that others may see. Scripts still get the token.
    private let hidesToken: Bool
    private static let startTimeout = Duration.seconds(60)
    static let keepsTrying = " feltd keeps trying; `leasectl doctor` finds the cause"
    private static let recoveryGreeting = """
        This machine has NOT joined: it was given the recovery line, which is no invitation.
        To replace a lost admin with this machine, run here:
          sudo leasectl access recover -
        To add it as an ordinary member, paste the line that `leasectl invite` prints on the admin.
        """

    /// Call this before feltd starts.
    init(_ settings: FeltdConfiguration, given: [Setting: [String]], showsToken: Bool = true) {
        self.settings = settings
        isJoining = given[.join] != nil
        let hasRun = Files.exists(settings.stateDirectory + "/identity")
        let changesSetting = hasRun && !given.isEmpty && !isJoining
        hidesToken = !showsToken || changesSetting && isatty(STDOUT_FILENO) == 1
    }

    private func connect() throws(ControlClientError) -> ControlClient {
        try ControlClient(path: settings.runDirectory + "/feltd.sock", timeout: 5)
    }

    var status: StatusInfo? { try? connect().call(ControlMethods.status) }
    var isRunning: Bool { (try? connect()) != nil }
    var access: AccessStatus? { status?.access }
    /// An edit with which the running feltd would not start again.
    var fatalSetting: StatusInfo.Note? { status?.settingWarnings?.first(where: \.isFatal) }

    var runsThisRelease: Bool { (try? connect().call(ControlMethods.version))?.version == ControlProtocol.release }

    /// In the cluster of the token.
    var standing: ServiceFiles.Standing {
        guard let status, status.state != .departed, status.cluster == settings.token?.clusterID.hexadecimal,
            let info = try? connect().call(ControlMethods.access), info.refusal == nil
        else { return .outside }
        let isListed = info.machines.contains { $0.nodeID == status.nodeID && [.listed, .admin].contains($0.state) }
        if status.peers.alive > 0, isListed || !info.managed { return .inTouch }
        return isListed ? .listed : .outside
    }

    /// Whether feltd lacks nothing but, perhaps, an answer from its cluster.
    var canRun: Bool {
        guard let status else { return false }
        return status.ready || [.joining, .listening].contains(status.state)
    }

    /// Whether the machine holds a subnet, or needs only the admin's approval for one.
    var isWorking: Bool { status.map { $0.ready || $0.access?.approval != nil } ?? false }

    var hearsPeers: Bool { status?.peers.alive ?? 0 > 0 }

    /// Whether the machine holds a subnet in a cluster with others, so that its settings are worth going back to.
    var isMember: Bool {
        guard let status, status.ready, status.lease != nil else { return false }
        return status.peers.alive + status.peers.suspect + status.peers.unreachable + status.peers.left > 0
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

    /// Why the cluster does not let this machine in. The first answer may come from a member that is behind.
    func refusal() -> String? {
        guard !hasRecoveryLine, access?.refusal != nil else { return nil }
        sleep(2)
        return access.flatMap { $0.approval == nil ? $0.refusal : nil }
    }

    /// The members refuse such a machine until it has been made the admin, so their refusal is no failure.
    private var hasRecoveryLine: Bool { isJoining && settings.token?.isRecoveryLine == true }

    /// - Parameter failure: why feltd cannot start. Nil if it runs or may still start.
    /// - Returns: what the operator should know now.
    func awaitPeers(failure: () -> String? = { nil }) throws(StartFailure) -> String {
        let deadline = ContinuousClock.now + Self.startTimeout
        while true {
            let problem: StartFailure
            switch look(awaitsTests: ContinuousClock.now < deadline - Self.startTimeout * 0.75) {
            case .success(let greeting): return greeting
            case .failure(let missing): problem = missing
            }
            if let failure = failure() { throw StartFailure(failure) }
            guard ContinuousClock.now < deadline else {
                throw StartFailure("\(problem)\(Self.keepsTrying)")
            }
            usleep(100_000)
        }
    }

    /// What the operator should know, or what is still missing.
    /// - Parameter awaitsTests: whether a path that is still being tested counts as missing.
    func look(awaitsTests: Bool = false) -> Result<String, StartFailure> {
        do throws(ControlClientError) {
            let client = try connect()
            let status = try client.call(ControlMethods.status)
            if hasRecoveryLine, let access = status.access,
                access.refusal != nil || access.version == nil && !awaitsTests
            {
                return .success(Self.recoveryGreeting)
            }
            if let approval = status.access?.approval {
                return .success("This machine waits for approval. To let it in, run on the admin:\n  \(approval)")
            }
            rejoin(status)
            let leases = try client.call(ControlMethods.list)
            let peers = leases.filter { !$0.isSelf && $0.liveness == .alive }
            let invitation = Invitation(status) { try? client.call(ControlMethods.token).token }
            if peers.isEmpty, let problem = invitation.problem(joining: settings.joins, status) {
                return .failure(StartFailure(problem))
            }
            if let missing = missing(status, peers) { return .failure(StartFailure(missing)) }
            if awaitsTests, let peer = peers.first(where: { $0.path?.cause == .testing }) {
                return .failure(StartFailure("the path to \(peer.node.shown) is being tested."))
            }
            let reach = Reach(peers, members: (try? client.call(ControlMethods.members)) ?? [])
            if let problem = reach.problem { return .failure(StartFailure(problem)) }
            var unusedInvitation: String?
            if isJoining, let id = settings.token?.invitationID {
                unusedInvitation = Invitation.warning(about: id, status, try client.call(ControlMethods.access))
            }
            return .success(greeting(status, reach, invitation, warning: unusedInvitation))
        } catch {
            return .failure(StartFailure("\(error)."))
        }
    }

    /// What keeps this machine's containers from reaching others. Nil if nothing does.
    private func missing(_ status: StatusInfo, _ peers: [LeaseInfo]) -> String? {
        guard status.ready else { return "this machine has no subnet yet (\(status.state))." }
        if let failure = status.dataplane.failures.first(where: { [.access, .filter].contains($0.subject) }) {
            return "\(failure.message)."
        }
        guard !settings.joins.isEmpty || !peers.isEmpty else { return nil }
        guard !peers.isEmpty else {
            return "no machine of the cluster answers; is UDP port \(settings.bindPort) open between the machines?"
        }
        return nil
    }

    private func greeting(_ status: StatusInfo, _ reach: Reach, _ invitation: Invitation, warning: String?) -> String {
        let reported = (status.settingWarnings ?? []) + (status.dataplane.notes ?? [])
        // A file may have changed since feltd started.
        let unreported = settings.warnings.filter { warning in
            !reported.contains { $0.subject.rawValue == warning.input }
        }
        let sentences = reported.map { "\($0.subject) \($0.message)" } + unreported.map { "\($0.input) \($0.problem)" }
        let notes = sentences.map { "\nNote: \($0)" }.joined()
        let failures = status.dataplane.failures.map { "\($0.subject): \($0.message)" }
        let warnings = (failures + [warning].compactMap(\.self)).map { "\nWarning: \($0)" }.joined()
        let lease = (status.lease?.description ?? "none") + (status.pool.ipv6Subnet.map { " (IPv6: \($0))" } ?? "")
        let encryption = status.dataplane.encryption.map { "\nEncryption: \($0)." } ?? ""
        let dnsmasq = (status.names == nil ? nil : Dnsmasq.problem).map {
            "\nNote: \($0), so containers' names do not resolve here; \(Dnsmasq.advice), then run `feltd up` again"
        }
        var given = (isJoining ? settings.token?.invitationID : nil).map { "\nIt was given the invitation \($0)." }
        if hasRecoveryLine {
            given = "\nIt was given the recovery line, which is no invitation, and was a member already."
        }
        let joining = invitation.text(hidingToken: hidesToken).map { $0 + "\n" }
        return """
            \(status.node) has the subnet \(lease)\(reach.clause).\(reach.exceptions)\(given ?? "")\(encryption)\
            \(warnings)\(notes)\(dnsmasq ?? "")

            \(joining ?? "")To connect containers, see `leasectl network --help`.
            """
    }
}
