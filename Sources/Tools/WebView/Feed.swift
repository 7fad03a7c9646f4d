internal import Addressing
internal import ControlAPI
internal import Dispatch
internal import Glibc
internal import Health

/// The cluster as one feltd sees it, at one moment.
struct ClusterSnapshot: Sendable {
    var version: VersionInfo?
    var status: StatusInfo?
    /// The leases, sorted by subnet. Where claims overlap, the winner comes first.
    var leases: [LeaseInfo] = []
    var members: [MemberInfo] = []
    /// The groups, rules and invitations. Nil in an open cluster.
    var access: AccessInfo?
    /// Why something is missing or old, in one sentence.
    var problem: String?
    /// Whether feltd answered the last time. If not, the rest is from an earlier answer.
    var isUp = false
    /// The age of that answer. Nil before the first one.
    var ageSeconds: Double?

    /// - Parameter reports: nil for the machines as this node alone sees them.
    func fleet(reports: [MachineReport]? = nil) -> Fleet {
        Fleet(status: status, leases: leases, members: members, access: access, reports: reports)
    }

    /// Why the node is not ready, in one sentence. Nil if it is.
    var unreadiness: String? {
        guard isUp, let status else { return problem ?? "feltd has not been asked yet" }
        if status.ready { return nil }
        var reasons = ["feltd is not ready: its state is \(status.state)"]
        if status.lease == nil { reasons.append("it holds no lease") }
        if let failure = status.dataplane.failures.first { reasons.append("\(failure.subject): \(failure.message)") }
        if let problem = status.store.problem { reasons.append("its store: \(problem)") }
        return reasons.joined(separator: "; ")
    }
}

/// Asks feltd through its control socket, off the threads that serve HTTP. Connects for each reading.
struct ControlReader: Sendable {
    let path: String
    /// Seconds to wait for each answer.
    var timeout = 3.0
    private let queue = DispatchQueue(label: "felt-web.control")

    init(path: String, timeout: Double = 3) {
        self.path = path
        self.timeout = timeout
    }

    private func run<Result: Sendable>(_ body: @escaping @Sendable () -> Result) async -> Result {
        await withCheckedContinuation { continuation in queue.async { continuation.resume(returning: body()) } }
    }

    func read() async -> ClusterSnapshot {
        await run {
            var snapshot = ClusterSnapshot()
            /// A daemon of another release may refuse one method, or answer it in another format, and still answer the
            /// rest.
            func ask<Result>(
                _ client: ControlClient, _ method: ControlMethod<NoParameters, Result>
            ) throws(ControlClientError) -> Result? {
                do {
                    return try client.call(method)
                } catch .refused(let error) {
                    snapshot.problem = snapshot.problem ?? error.message
                } catch .protocolViolation(let problem) {
                    snapshot.problem = snapshot.problem ?? "\(problem) (\(method.name))"
                }
                return nil
            }
            do {
                let client = try ControlClient(path: path, timeout: timeout)
                snapshot.status = try ask(client, ControlMethods.status)
                snapshot.leases = try ask(client, ControlMethods.list) ?? []
                snapshot.members = try ask(client, ControlMethods.members) ?? []
                snapshot.version = try ask(client, ControlMethods.version)
                if snapshot.status?.access != nil { snapshot.access = try ask(client, ControlMethods.access) }
            } catch {
                snapshot.problem = "\(error)"
            }
            return snapshot
        }
    }

    func names() async -> [NameInfo]? { await run { try? ControlClient(path: path, timeout: timeout).names() } }

    /// Asks feltd one question.
    func call<Parameters, Value>(
        _ method: ControlMethod<Parameters, Value>, _ parameters: Parameters
    ) async -> Result<Value, ControlError> {
        await run {
            do throws(ControlClientError) {
                return .success(try ControlClient(path: path, timeout: timeout).call(method, parameters))
            } catch .refused(let error) {
                return .failure(error)
            } catch {
                return .failure(ControlError(.unavailable, "\(error)"))
            }
        }
    }
}

/// Caches feltd's answers for all clients. It asks feltd only when a client needs a newer answer, and once at a time.
actor Feed {
    static let maxEvents = 100

    private let read: @Sendable () async -> ClusterSnapshot
    private var known = ClusterSnapshot()
    private var asked: ContinuousClock.Instant?
    private var answered: ContinuousClock.Instant?
    private var ongoing: Task<Void, Never>?
    private var happened: [(event: EventInfo, at: ContinuousClock.Instant)] = []
    /// How often feltd did not answer.
    private(set) var failures: UInt64 = 0

    init(read: @escaping @Sendable () async -> ClusterSnapshot) {
        self.read = read
    }

    /// - Parameter maxAge: how old the answer may be. A failure counts as an answer, so that a feltd that is down is
    ///   not asked more often.
    func snapshot(maxAge: Duration = .seconds(1)) async -> ClusterSnapshot {
        if asked.map({ ContinuousClock.now - $0 >= maxAge }) ?? true {
            let task = ongoing ?? Task { store(await read()) }
            ongoing = task
            await task.value
        }
        var snapshot = known
        snapshot.ageSeconds = answered.map { (ContinuousClock.now - $0) / .seconds(1) }
        return snapshot
    }

    private func store(_ answer: ClusterSnapshot) {
        asked = .now
        ongoing = nil
        let version = answer.version ?? known.version
        if answer.status != nil {
            known = answer
            known.isUp = true
            answered = asked
        } else {
            failures += 1
            known.isUp = false
            known.problem = answer.problem
        }
        known.version = version
    }

    func record(_ event: EventInfo) {
        if happened.count >= Self.maxEvents { happened.removeFirst() }
        let age = event.ageSeconds.flatMap { $0 > 0 ? min($0, 1e9) : nil } ?? 0
        happened.append((event, .now - .seconds(age)))
    }

    /// The newest first, with their ages.
    var events: [EventInfo] {
        happened.reversed().map { event, time in
            var event = event
            event.ageSeconds = (ContinuousClock.now - time) / .seconds(1)
            return event
        }
    }
}

/// Fetches the state that the kernel should hold for single subnets, for traces. It asks feltd one question at a time,
/// at most ten in a second, however many people trace. An answer is valid for a second.
actor DataplaneFeed {
    typealias Answer = Result<DataplaneInfo, ControlError>

    /// The most subnets that may wait for their turn.
    static let maxWaiting = 16
    private static let period = Duration.milliseconds(100)
    private static let maxAge = Duration.seconds(1)

    private let ask: @Sendable (_ subnet: IPv4Block) async -> Answer
    private var known: [IPv4Block: (answer: Answer, at: ContinuousClock.Instant)] = [:]
    private var ongoing: [IPv4Block: Task<Answer, Never>] = [:]
    private var last: Task<Answer, Never>?
    private var asked: ContinuousClock.Instant?

    init(ask: @escaping @Sendable (_ subnet: IPv4Block) async -> Answer) {
        self.ask = ask
    }

    func answer(for subnet: IPv4Block) async -> Answer {
        if let known = known[subnet], ContinuousClock.now - known.at < Self.maxAge { return known.answer }
        if let task = ongoing[subnet] { return await task.value }
        guard ongoing.count < Self.maxWaiting else {
            return .failure(ControlError(.unavailable, "too many traces are running; try again"))
        }
        let before = last
        let task = Task {
            _ = await before?.value
            return await askNow(subnet)
        }
        ongoing[subnet] = task
        last = task
        return await task.value
    }

    private func askNow(_ subnet: IPv4Block) async -> Answer {
        let wait = asked.map { $0 + Self.period - ContinuousClock.now } ?? .zero
        if wait > .zero { try? await Task.sleep(for: wait) }
        asked = .now
        let answer = await ask(subnet)
        let now = ContinuousClock.now
        known = known.filter { now - $0.value.at < Self.maxAge }
        known[subnet] = (answer, now)
        ongoing[subnet] = nil
        return answer
    }
}

/// Follows feltd's events. While feltd is down it tries to connect less and less often.
struct EventWatcher: Sendable {
    enum Update: Sendable {
        /// The subscription has begun, so no later event is missed.
        case connected
        case happened(EventInfo)
        /// feltd is down. Reported once each time.
        case lost(String)
    }

    let path: String
    /// The delays between attempts to reconnect.
    var backoff = Backoff(first: .milliseconds(250), limit: .seconds(10))

    /// Starts a thread, which ends at the next event after the stream was dropped.
    /// - Returns: the updates. A slow reader misses the oldest.
    func start() -> AsyncStream<Update> {
        let (updates, continuation) = AsyncStream.makeStream(
            of: Update.self, bufferingPolicy: .bufferingNewest(1_024))
        DispatchQueue(label: "felt-web.events").async { follow(continuation) }
        return updates
    }

    private struct Dropped: Error {}

    private func follow(_ continuation: AsyncStream<Update>.Continuation) {
        func report(_ update: Update) throws(Dropped) {
            if case .terminated = continuation.yield(update) { throw Dropped() }
        }
        var wait = backoff.first
        var isLost = false
        while true {
            do {
                try ControlClient(path: path, timeout: 5).watch { event in
                    wait = backoff.first
                    isLost = false
                    try report(event.kind == .watching ? .connected : .happened(event))
                    return true
                }
            } catch is Dropped {
                return
            } catch {
                if !isLost, (try? report(.lost("\(error)"))) == nil { return }
                isLost = true
            }
            usleep(UInt32(wait / .microseconds(1)))
            wait = backoff.next(after: wait)
        }
    }
}
