internal import Addressing
internal import Formats

/// Keeps the pages of all browsers current. Each section is rendered once for all of them, and only while a browser is
/// connected.
///
/// A client receives a signal without contents, and then takes the sections that changed since its last one. So a slow
/// client skips versions, and nothing is queued for it.
package actor LiveView {
    package static let maxClients = 32
    /// Round trips and ages change without an event, so the page is rendered at least this often.
    private static let period = Duration.seconds(5)
    /// The page is rendered at most this often.
    private static let shortestPeriod = Duration.milliseconds(500)

    package struct Client: Sendable {
        /// Something may have changed, or five seconds have passed.
        package let signals: AsyncStream<Void>
    }

    private let feed: Feed
    private let reports: ReportFeed
    private let instance: Instance
    private let wakeups: AsyncStream<Void>
    private let wake: AsyncStream<Void>.Continuation
    private var sections: [Section: (text: String, version: Int)] = [:]
    private var clients: [UInt64: AsyncStream<Void>.Continuation] = [:]
    private var lastNumber: UInt64 = 0
    private var ticker: Task<Void, Never>?

    init(feed: Feed, reports: ReportFeed, instance: Instance) {
        self.feed = feed
        self.reports = reports
        self.instance = instance
        (wakeups, wake) = AsyncStream.makeStream(bufferingPolicy: .bufferingNewest(1))
    }

    var clientCount: Int { clients.count }

    /// Adds a client until its signals are dropped. A connection may break before anything has read them.
    /// - Returns: Nil if there are too many clients.
    func join() -> Client? {
        guard clients.count < Self.maxClients else { return nil }
        lastNumber += 1
        let (signals, continuation) = AsyncStream<Void>.makeStream(bufferingPolicy: .bufferingNewest(1))
        clients[lastNumber] = continuation
        continuation.onTermination = { [weak self, number = lastNumber] _ in Task { await self?.leave(number) } }
        ticker =
            ticker
            ?? Task {
                while !Task.isCancelled {
                    wake.yield()
                    try? await Task.sleep(for: Self.period)
                }
            }
        wake.yield()
        return Client(signals: signals)
    }

    private func leave(_ number: UInt64) {
        clients[number] = nil
        if clients.isEmpty {
            ticker?.cancel()
            ticker = nil
        }
    }

    /// Causes the page to be rendered soon.
    nonisolated func touch() { wake.yield() }

    /// Renders the page and signals the clients, until the task is cancelled.
    package func run() async {
        for await _ in wakeups {
            guard !clients.isEmpty else { continue }
            let snapshot = await feed.snapshot(maxAge: Self.shortestPeriod / 2)
            let reports = await reports.reports { self.touch() }
            let rendered = Section.render(snapshot, reports, await feed.events, instance: instance)
            for (section, text) in rendered where sections[section]?.text != text {
                sections[section] = (text, (sections[section]?.version ?? 0) + 1)
            }
            for client in clients.values { client.yield() }
            try? await Task.sleep(for: Self.shortestPeriod)
        }
    }

    /// The sections that are newer than the versions in `seen`, as server-sent events (WHATWG HTML §9.2). A comment if
    /// there are none, which reveals a dead connection.
    package func changes(since seen: inout [Section: Int]) -> String {
        var text = ""
        for section in Section.allCases {
            guard let current = sections[section], seen[section] != current.version else { continue }
            seen[section] = current.version
            text += "event: \(section.rawValue)\ndata: \(JSONValue.string(current.text).line)\n\n"
        }
        return text.isEmpty ? ":\n\n" : text
    }
}
