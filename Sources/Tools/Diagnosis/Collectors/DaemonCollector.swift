internal import Addressing
internal import ControlAPI
internal import Glibc
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import POSIX

extension Facts {
    package struct Daemon: Sendable {
        var isRunning = true
        /// Why the daemon did not answer.
        var daemonProblem: String?
        /// Whether the daemon has a socket, and did not answer in time.
        var isHung = false
        /// Whether feltd is stopped, and its state belongs to no cluster.
        var hasNeverJoined = false
        /// Whether feltd answers only that it is starting.
        var isStarting = false
        var status: StatusInfo?
        /// The nodeID of a managed cluster's admin.
        var adminID: NodeIdentifier?
        var leases: [LeaseInfo] = []
        var members: [MemberInfo] = []
        var databasePath = ""
        var diskAnswers = true
    }
}

/// Asks feltd about the cluster, or reads its database if it does not answer.
struct DaemonCollector {
    let database: String
    let connect: () throws(ControlClientError) -> ControlClient

    /// - Throws: if the daemon runs and refuses to answer.
    func facts() throws(ControlClientError) -> Facts.Daemon {
        var facts = Facts.Daemon()
        facts.databasePath = database
        do throws(ControlClientError) {
            let client = try connect()
            let status = try client.call(ControlMethods.status)
            facts.leases = try client.call(ControlMethods.list)
            facts.members = try client.call(ControlMethods.members)
            if status.access != nil {
                facts.adminID =
                    (try? client.call(ControlMethods.access))?.machines.first { $0.state == .admin }?.nodeID
            }
            facts.status = status
            facts.databasePath = status.store.path
        } catch {
            if case .timedOut = error { facts.isHung = true }
            // A daemon that refuses us is not at fault.
            guard error.allowsDatabase || error.waitsForDisk || facts.isHung else { throw error }
            facts.isRunning = false
            facts.isStarting = error.isStarting
            facts.daemonProblem = error.withoutAdvice
            facts.hasNeverJoined = error.saysNotRunning && hasNeverJoined
            facts.diskAnswers = !error.waitsForDisk
            if facts.diskAnswers, let stored = try? StoredCluster(database: database) {
                facts.leases = stored.leases
                facts.members = stored.members
            }
        }
        return facts
    }

    /// Has feltd test its paths now, and waits for the results. A path that has no answers already is given a moment only.
    func testPaths(_ facts: inout Facts.Daemon, _ progress: (String) -> Void) {
        guard let client = try? connect(), (try? client.call(ControlMethods.testPaths)) != nil else { return }
        progress("testing the paths to the peers")
        let deadline = ContinuousClock.now + .seconds(10) + facts.members.answerDelay * 4
        func isAwaited(_ path: PathInfo) -> Bool {
            // The fix for a routing rule fails if it is pasted again, so that verdict must be a new one.
            path.testing && (path.isProven || [.testing, .diverted].contains(path.cause) || path.spared == true)
        }
        repeat {
            usleep(200_000)
            guard let members = try? client.call(ControlMethods.members) else { return }
            facts.members = members
        } while facts.members.compactMap(\.path).contains(where: isAwaited) && ContinuousClock.now < deadline
    }

    /// A machine that has lost only its database still has its identity, and its peers find it again.
    private var hasNeverJoined: Bool {
        if let state = try? LeaseStoreReader(database: database).read().state {
            return !state.settingsAgreed && state.peers.isEmpty
        }
        let files: [String] = [database, StateDirectory(ofDatabase: database)[.identity]]
        return files.allSatisfy { (path: String) in access(path, F_OK) != 0 && errno == ENOENT }
    }
}
