import Addressing
import Glibc
import Synchronization
import TestSupport
import Testing

@testable import ControlAPI
@testable import WebView

@Suite struct FeedTests {
    private func feed(_ path: String, timeout: Double = 20) -> Feed {
        let reader = ControlReader(path: path, timeout: timeout)
        return Feed { await reader.read() }
    }

    @Test func `the feed follows a feltd that starts, stops and starts again`() async throws {
        let path = "/tmp/felt-web-\(getpid())-\(UInt64.random(in: 0 ... .max))"
        let feed = feed(path)
        var snapshot = await feed.snapshot(maxAge: .zero)
        #expect(!snapshot.isUp && snapshot.ageSeconds == nil)
        #expect(snapshot.problem?.contains("not running") == true)
        for _ in 0..<2 {
            let feltd = try FakeFeltd(.answers(FakeCluster(size: 3).answers), path: path)
            snapshot = await feed.snapshot(maxAge: .zero)
            #expect(
                snapshot.isUp && snapshot.problem == nil && snapshot.leases.count == 3 && snapshot.unreadiness == nil)
            feltd.stop()
            snapshot = await feed.snapshot(maxAge: .zero)
            #expect(!snapshot.isUp && snapshot.leases.count == 3 && snapshot.ageSeconds != nil)
        }
        #expect(await feed.failures == 3)
    }

    @Test func `feltd is asked once, however many clients ask`() async throws {
        let feltd = try FakeFeltd(.answers(FakeCluster(size: 3).answers))
        let feed = feed(feltd.path)
        await withTaskGroup(of: Void.self) { group in
            for _ in 0..<100 { group.addTask { #expect(await feed.snapshot(maxAge: .seconds(600)).isUp) } }
        }
        #expect(feltd.connections == 1)
    }

    @Test func `clients do not cause more queries to a feltd that is down`() async {
        let asked = Mutex(0)
        let feed = Feed {
            asked.withLock { $0 += 1 }
            return ClusterSnapshot(problem: "away")
        }
        for _ in 0..<50 { #expect(await feed.snapshot(maxAge: .seconds(600)).problem == "away") }
        #expect(asked.withLock { $0 } == 1)
    }

    @Test func `a feltd that does not answer is reported as slow`() async throws {
        let feltd = try FakeFeltd(.pieces([]))
        let snapshot = await feed(feltd.path, timeout: 0.05).snapshot()
        #expect(!snapshot.isUp && snapshot.problem?.contains("did not answer within 0.05 s") == true)
    }

    @Test(arguments: ["list", "members", "version"])
    func `an older feltd is shown as far as it answers`(method: String) async throws {
        var answers = FakeCluster(size: 3).answers
        answers[method] = [#""error":{"code":"unknownMethod","message":"no method \#(method)"}"#]
        let feltd = try FakeFeltd(answers)
        let snapshot = await feed(feltd.path).snapshot()
        #expect(snapshot.isUp && snapshot.problem == "no method \(method)")
        #expect(snapshot.unreadiness == nil)
    }

    @Test func `an answer in another format is reported`() async throws {
        var answers = FakeCluster(size: 3).answers
        answers["status"] = [#""result":{"novel":1}"#]
        let feltd = try FakeFeltd(answers)
        let snapshot = await feed(feltd.path).snapshot()
        #expect(!snapshot.isUp && snapshot.problem?.contains("feltd's answer is not understood") == true)
    }

    @Test func `the newest hundred events are kept, the newest first`() async {
        let feed = Feed { ClusterSnapshot() }
        for number in 0..<250 { await feed.record(EventInfo(kind: .claimed, message: "\(number)", ageSeconds: .nan)) }
        let events = await feed.events
        #expect(events.count == Feed.maxEvents)
        #expect(events.first?.message == "249" && events.last?.message == "150")
    }

    @Test func `events are followed across feltd's restarts, and each outage is reported once`() async throws {
        let path = "/tmp/felt-web-\(getpid())-\(UInt64.random(in: 0 ... .max))"
        let backoff = Backoff(first: .milliseconds(10), limit: .milliseconds(20))
        var news = EventWatcher(path: path, backoff: backoff).start().makeAsyncIterator()
        guard case .lost(let reason)? = await news.next() else { throw Missing() }
        #expect(reason.contains("not running"))
        for round in 0..<2 {
            let feltd = try FakeFeltd(.answers(FakeCluster(size: 3).answers), path: path)
            guard case .connected? = await news.next() else { throw Missing() }
            // The watcher is registered shortly after it got its answer.
            while !feltd.hasWatchers { try await Task.sleep(for: .milliseconds(2)) }
            feltd.push(#""result":{"kind":"lost","message":"\#(round)"}"#)
            guard case .happened(let event)? = await news.next() else { throw Missing() }
            #expect(event.message == "\(round)")
            feltd.stop()
            guard case .lost? = await news.next() else { throw Missing() }
        }
    }

    private struct Missing: Error {}
}
