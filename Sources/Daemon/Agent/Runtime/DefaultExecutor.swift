internal import CLinux
internal import Glibc
internal import POSIX
internal import Synchronization

// A program can provide its own executor since Swift 6.3, through an interface that a later release may change.
#if compiler(>=6.3) && compiler(<6.4)
    @_spi(ExperimentalCustomExecutors) @_spi(ExperimentalScheduling) internal import _Concurrency
#endif

/// Runs the tasks that belong to no actor, and wakes sleeping tasks. Swift's default executor on Linux is libdispatch,
/// which wakes up every second to count its threads.
package final class DefaultExecutor: TaskExecutor {
    private struct Pool {
        var jobs: ArraySlice<UnownedJob> = []
        var threads = 0
        var idleThreads = 0
    }

    /// Several, so that a task that blocks holds up no other.
    private static let maxThreads = 4

    private let pool = Mutex(Pool())
    private let hasJob = Semaphore()
    private let sleepers = Mutex<[(deadline: ContinuousClock.Instant, job: UnownedJob)]>([])
    private let hasSleeper = Descriptor(owning: clinux_eventfd())

    init() {
        precondition(hasSleeper.number >= 0, "cannot create a descriptor: the system's limit is reached")
        Threads.start { [self] in wakeSleepers() }
    }

    /// Makes it the process's executor. Call this before the first task is created. With an untested compiler, Swift's
    /// own executor stays.
    package static func install() {
        // glibc would give each thread an arena, and each arena would keep the largest answer that it ever held.
        clinux_share_heap()
        #if compiler(>=6.3) && compiler(<6.4)
            _createExecutors(factory: Factory.self)
        #endif
    }

    package func enqueue(_ job: consuming ExecutorJob) { add(UnownedJob(job)) }

    private func add(_ job: UnownedJob) {
        let mustSignal = pool.withLock { pool in
            pool.jobs.append(job)
            if pool.idleThreads > 0 {
                pool.idleThreads -= 1
                return true
            }
            if pool.threads < Self.maxThreads, Threads.startIfPossible({ [self] in work() }) { pool.threads += 1 }
            precondition(pool.threads > 0, "cannot create a thread: the system's limit is reached")
            return false
        }
        // After the lock is released, or the thread would wake up only to wait for it.
        if mustSignal { hasJob.signal() }
    }

    private func work() {
        while true {
            let job = pool.withLock { pool in
                if pool.jobs.isEmpty { pool.idleThreads += 1 }
                return pool.jobs.popFirst()
            }
            if let job { job.runSynchronously(on: asUnownedTaskExecutor()) } else { hasJob.wait() }
        }
    }

    private func wakeSleepers() {
        while true {
            let now = ContinuousClock.now
            let (due, next) = sleepers.withLock { sleepers in
                let due = sleepers.filter { $0.deadline <= now }
                sleepers.removeAll { $0.deadline <= now }
                return (due, sleepers.map(\.deadline).min())
            }
            for sleeper in due.sorted(by: { $0.deadline < $1.deadline }) { add(sleeper.job) }
            let milliseconds = next.map { Int32(min(($0 - now) / .milliseconds(1), 3_600_000).rounded(.up)) }
            var waited = pollfd(fd: hasSleeper.number, events: Int16(POLLIN), revents: 0)
            if poll(&waited, 1, milliseconds ?? -1) > 0 { _ = try? hasSleeper.read(limit: 8) }
        }
    }
}

#if compiler(>=6.3) && compiler(<6.4)
    extension DefaultExecutor: SchedulingExecutor {
        package func enqueue<C: Clock>(
            _ job: consuming ExecutorJob, at instant: C.Instant, tolerance: C.Duration?, clock: C
        ) {
            let job = UnownedJob(job)
            let left = clock.now.duration(to: instant) as? Duration ?? .zero
            sleepers.withLock { $0.append((ContinuousClock.now + left, job)) }
            clinux_eventfd_signal(hasSleeper.number)
        }

        private enum Factory: ExecutorFactory {
            static var mainExecutor: any MainExecutor { PlatformExecutorFactory.mainExecutor }
            static let defaultExecutor: any TaskExecutor = DefaultExecutor()
        }
    }
#endif
