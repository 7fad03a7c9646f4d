internal import Addressing
internal import CLinux
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Names
internal import POSIX
internal import Synchronization

/// Runs the `NameKeeper` on its own thread, so that names never hold up gossip or routes. The thread sees only the
/// latest situation, and sleeps while nothing changes.
final class NameWorker: Sendable {
    private enum Phase { case new, restoring, running, stopped }

    private struct State {
        var phase = Phase.new
        var situation: NameKeeper.Situation?
        var servedPort: UInt16?
        var mustCheckRules = false
        var mustCheckRoutes = false
        var status: NamesStatus
        var directory: NameDirectory?
        var ownList: [UInt8] = []
    }

    /// Between two rounds, so that a script that writes without pause costs little.
    private static let pauseMicroseconds: UInt32 = 20_000

    /// Until then, a peer that has not been heard since the start counts as live if it was before.
    let graceEnd = ContinuousClock.now + .seconds(5)
    private let isEnabled: Bool
    private let watchesRoutes: Bool
    private let instance: Instance
    private let files: NameFiles
    private let state: Mutex<State>
    private let wakeup = Descriptor(owning: clinux_eventfd())

    init(_ configuration: FeltdConfiguration) {
        let files = NameFiles(runDirectory: configuration.runDirectory)
        (isEnabled, instance, self.files) = (configuration.hasNames, configuration.instance, files)
        watchesRoutes = configuration.request.backend?.carriesPackets != false
        // dnsmasq outlives feltd, and keeps its port until it is restarted itself.
        state = Mutex(
            State(
                servedPort: configuration.hasNames ? files.diverted?.port : nil,
                status: NamesStatus(suffix: configuration.instance.nameSuffix, port: configuration.dnsPort)))
    }

    /// Nil with --no-names.
    var status: NamesStatus? { isEnabled ? state.withLock { $0.status } : nil }
    /// Nil until the saved lists have been read.
    var directory: NameDirectory? { state.withLock { $0.directory } }
    var ownList: [UInt8] { state.withLock { $0.ownList } }
    /// Nil on a machine where nothing answers names. It gets no rules for them.
    var servedPort: UInt16? { state.withLock { $0.servedPort } }
    var isRunning: Bool { state.withLock { $0.phase == .running } }

    /// Starts the thread, unless that has been done.
    /// - Parameters:
    ///   - restore: receives the saved lists. No file is changed before the first `update`, which must include them.
    ///   - publish: called when `ownList` has changed.
    func start(
        own: NodeID, log: Logger, restore: @escaping @Sendable ([SignedDocument]) async -> Void,
        publish: @escaping @Sendable () async -> Void
    ) {
        guard state.withLock({ $0.phase == .new }) else { return }
        state.withLock { $0.phase = .restoring }
        // A script may write there as soon as feltd is ready. The thread reports a failure.
        if isEnabled { try? Files.makeDirectories(files.sources) }
        Threads.start { [self] in
            var keeper = NameKeeper(state.withLock { $0.status }, instance: instance, files: files, own: own, log: log)
            keeper.watchesRoutes = watchesRoutes
            guard isEnabled else {
                Task { await publish() }
                return keeper.withdraw()
            }
            Task { [lists = keeper.savedLists] in await restore(lists) }
            while runRound(&keeper, publish) { usleep(Self.pauseMicroseconds) }
        }
    }

    func update(_ situation: NameKeeper.Situation) {
        wake { state in
            guard state.phase != .stopped, state.situation != situation else { return false }
            state.phase = .running
            state.situation = situation
            return true
        }
    }

    /// Diverts queries to --dns-port from now on.
    func serve() {
        state.withLock { $0.servedPort = $0.status.port }
        invalidateRules()
    }

    func invalidateRules() {
        wake { state in
            state.mustCheckRules = state.servedPort != nil
            return state.mustCheckRules
        }
    }

    func invalidateRoutes() {
        wake { state in
            state.mustCheckRoutes = state.servedPort != nil
            return state.mustCheckRoutes
        }
    }

    func stop() {
        wake { state in
            state.phase = .stopped
            return true
        }
    }

    private func wake(if change: (inout State) -> Bool) {
        if state.withLock({ change(&$0) }) { clinux_eventfd_signal(wakeup.number) }
    }

    /// - Returns: whether to go on.
    private func runRound(_ keeper: inout NameKeeper, _ publish: @escaping @Sendable () async -> Void) -> Bool {
        keeper.sleep(orUntil: wakeup.number)
        _ = try? wakeup.read(limit: 8)
        let (phase, situation, port, mustCheckRules, mustCheckRoutes) = state.withLock { state in
            defer { (state.mustCheckRules, state.mustCheckRoutes) = (false, false) }
            return (state.phase, state.situation, state.servedPort, state.mustCheckRules, state.mustCheckRoutes)
        }
        guard phase == .running, let situation else { return phase != .stopped }
        if mustCheckRoutes { keeper.keepLastRoute() }
        let previous = keeper.ownList
        keeper.keepFiles(situation)
        if let list = keeper.ownList, list != previous {
            state.withLock { $0.ownList = list }
            Task { await publish() }
        }
        state.withLock { [directory = keeper.directory] in $0.directory = directory }
        if let port { keeper.keepDiversion(to: port, situation, isDoubted: mustCheckRules) }
        state.withLock { [status = keeper.status] in $0.status = status }
        return true
    }
}
