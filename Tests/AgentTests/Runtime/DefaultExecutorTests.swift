import Glibc
import Synchronization
import Testing

@testable import Agent

@Suite(.waitsForFreeThread) struct DefaultExecutorTests {
    @Test func `all sleeping tasks wake, and none early`() async {
        let executor = DefaultExecutor()
        let start = ContinuousClock.now + .milliseconds(20)
        let punctual = await withTaskGroup(of: Bool.self) { group in
            for number in (0..<100).reversed() {
                group.addTask(executorPreference: executor) {
                    let deadline = start + .milliseconds(number)
                    try? await Task.sleep(until: deadline)
                    return ContinuousClock.now >= deadline
                }
            }
            return await group.reduce(0) { $0 + ($1 ? 1 : 0) }
        }
        #expect(punctual == 100)
    }

    @Test func `a task that blocks holds up no other`() async {
        let (executor, isDone) = (DefaultExecutor(), Flag())
        let blocked = Task(executorPreference: executor) {
            for _ in 0..<2_000 where !isDone.isUp.load(ordering: .relaxed) { usleep(10_000) }
            return isDone.isUp.load(ordering: .relaxed)
        }
        await Task(executorPreference: executor) { isDone.isUp.store(true, ordering: .relaxed) }.value
        #expect(await blocked.value)
    }

    private final class Flag: Sendable {
        let isUp = Atomic(false)
    }
}
