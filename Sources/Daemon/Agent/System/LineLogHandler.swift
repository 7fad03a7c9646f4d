internal import Addressing
internal import Formats
internal import Glibc
package import LeaseLedger
package import Logging
package import Settings
internal import Synchronization

/// Writes one line per event to standard error. Every event has a stable identifier under "id", and `LogRateLimit`
/// limits how much is logged under each identifier. A reader that stalls does not hold up the caller (`WriteQueue`).
///
///     [12.345] notice lease-confirmed: holds 10.244.3.0/24 subnet=10.244.3.0/24
///
/// If the lines go to systemd's journal, it adds the time itself and reads the priority from the beginning of the line
/// (`<5>`, sd-daemon(3)). Otherwise a line begins with the seconds since boot, because the wall clock of an edge
/// machine may say 1970.
package struct LineLogHandler: LogHandler {
    package var logLevel: Logger.Level
    package var metadata: Logger.Metadata = [:]
    private let format: LogFormat
    private let isForJournal: Bool
    private let now: @Sendable () -> Instant
    /// The function that receives each line. Nil for standard error.
    private let write: (@Sendable (String) -> Void)?
    private let limit = LogRateLimit()

    /// - Parameter isForJournal: whether standard error goes to systemd's journal. Nil finds out (JOURNAL_STREAM,
    ///   systemd.exec(5)).
    package init(
        level: Logger.Level, format: LogFormat, isForJournal: Bool? = nil,
        now: @escaping @Sendable () -> Instant = { BootClock().now },
        write: (@Sendable (String) -> Void)? = nil
    ) {
        logLevel = level
        self.format = format
        self.isForJournal = isForJournal ?? (getenv("JOURNAL_STREAM") != nil)
        self.now = now
        self.write = write
    }

    package subscript(metadataKey key: String) -> Logger.Metadata.Value? {
        get { metadata[key] }
        set { metadata[key] = newValue }
    }

    package func log(event: LogEvent) {
        var details = metadata.merging(event.metadata ?? [:]) { $1 }.mapValues { "\($0)" }
        let identifier = details.removeValue(forKey: "id") ?? "-"
        let time = now()
        guard let suppressed = limit.admit(identifier, at: time) else { return }
        if suppressed > 0 { details["suppressed"] = "\(suppressed)" }
        if let error = event.error { details["error"] = "\(error)" }
        let sorted = details.sorted { $0.key < $1.key }
        let text = line(event.level, "\(event.message)", id: identifier, sorted, at: time)
        if let write {
            write(text)
        } else {
            WriteQueue.standardError.append(text, isUrgent: event.level >= .warning) { lossLine(count: $0, at: time) }
        }
    }

    /// Waits until the lines so far are on standard error, unless its reader stalls.
    package static func flush() { WriteQueue.standardError.flush(within: .seconds(1)) }

    func lossLine(count: Int, at time: Instant) -> String {
        let message = "lines were dropped because the log's reader stalled"
        return line(.warning, message, id: "log-dropped", [(key: "lines", value: "\(count)")], at: time)
    }

    private func line(
        _ level: Logger.Level, _ message: String, id: String, _ details: Details, at time: Instant
    ) -> String {
        let line =
            switch format {
            case .text: text(level, id, message, details, time)
            case .json: json(level, id, message, details, time)
            }
        return isForJournal ? "<\(Self.priority(level))>\(line)" : line
    }

    /// syslog(3).
    private static func priority(_ level: Logger.Level) -> Int {
        switch level {
        case .critical: 2
        case .error: 3
        case .warning: 4
        case .notice: 5
        case .info: 6
        case .debug, .trace: 7
        }
    }

    private typealias Details = [(key: String, value: String)]

    private func text(
        _ level: Logger.Level, _ identifier: String, _ message: String, _ details: Details, _ time: Instant
    ) -> String {
        var line = isForJournal ? "" : "[\(Self.seconds(time))] "
        line += "\(level) \(identifier.shown): \(message.shown)"
        for (key, value) in details {
            let needsQuotes = value.isEmpty || value.contains { $0 == " " || $0 == "\"" || $0 == "=" }
            line += " \(key.shown)=\(needsQuotes ? JSONValue.string(value).line : value.shown)"
        }
        return line + "\n"
    }

    private func json(
        _ level: Logger.Level, _ identifier: String, _ message: String, _ details: Details, _ time: Instant
    ) -> String {
        var line = JSONValue.object([:])
        if !isForJournal { line["boot"] = .number(Self.seconds(time)) }
        line["level"] = .string("\(level)")
        line["id"] = .string(identifier)
        line["message"] = .string(message)
        for (key, value) in details {
            // A detail must not replace a key that every line has.
            line[["boot", "level", "id", "message"].contains(key) ? "detail.\(key)" : key] = .string(value)
        }
        return line.line + "\n"
    }

    /// Formats a time as seconds with three decimal places.
    private static func seconds(_ time: Instant) -> String {
        (Double(time.nanoseconds / 1_000_000) / 1_000).decimal(3)
    }
}

/// Limits how much is logged under one identifier: a burst, then a line now and then. A peer or a kernel that
/// misbehaves a thousand times a second must not fill the disk. The next line says how many were dropped.
final class LogRateLimit: Sendable {
    private struct Bucket {
        var tokens: Double
        var filled: Instant
        var suppressed = 0
    }

    private let burst: Double
    private let perSecond: Double
    private let buckets = Mutex<[String: Bucket]>([:])
    /// Identifiers are few and fixed. If there are more than this, because some were made from external input, the rest
    /// share a bucket.
    private static let maxIdentifiers = 512

    init(burst: Int = 100, perSecond: Double = 5) {
        self.burst = Double(burst)
        self.perSecond = perSecond
    }

    /// How many lines of this identifier were dropped since the last one. Nil if this one must be dropped, too.
    func admit(_ identifier: String, at now: Instant) -> Int? {
        buckets.withLock { buckets in
            let key = buckets[identifier] == nil && buckets.count >= Self.maxIdentifiers ? "" : identifier
            var bucket = buckets[key] ?? Bucket(tokens: burst, filled: now)
            bucket.tokens = min(burst, bucket.tokens + max(0, (now - bucket.filled).inSeconds) * perSecond)
            bucket.filled = max(bucket.filled, now)
            let isAdmitted = bucket.tokens >= 1
            let suppressed = bucket.suppressed
            if isAdmitted { bucket.tokens -= 1 }
            bucket.suppressed = isAdmitted ? 0 : suppressed + 1
            buckets[key] = bucket
            return isAdmitted ? suppressed : nil
        }
    }
}

extension Logger {
    /// Logs an event under its stable identifier.
    func log(_ level: Logger.Level, _ message: String, id: String, _ details: [String: String] = [:]) {
        var metadata: Logger.Metadata = ["id": .string(id)]
        for (key, value) in details { metadata[key] = .string(value) }
        log(level: level, "\(message)", metadata: metadata)
    }

    func debug(_ message: String, id: String, _ details: [String: String] = [:]) {
        log(.debug, message, id: id, details)
    }

    func info(_ message: String, id: String, _ details: [String: String] = [:]) { log(.info, message, id: id, details) }

    func notice(_ message: String, id: String, _ details: [String: String] = [:]) {
        log(.notice, message, id: id, details)
    }

    func warning(_ message: String, id: String, _ details: [String: String] = [:]) {
        log(.warning, message, id: id, details)
    }

    func error(_ message: String, id: String, _ details: [String: String] = [:]) {
        log(.error, message, id: id, details)
    }
}
