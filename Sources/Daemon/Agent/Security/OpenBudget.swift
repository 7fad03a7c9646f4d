internal import Addressing
internal import LeaseLedger

/// Limits the decryption work that unknown senders can cause. Each datagram that does not open uses up part of its
/// source's budget. A source whose datagrams have opened before has a much larger budget, so nobody can silence a
/// member with a few datagrams forged under its address. An unknown source is soon ignored. The memory is bounded, too.
struct OpenBudget: Sendable {
    private struct Bucket {
        var tokens: Double
        var filled: Instant

        /// - Returns: whether any budget is left.
        mutating func refill(_ perSecond: Double, _ burst: Double, _ now: Instant) -> Bool {
            tokens = min(burst, tokens + max(0, (now - filled).inSeconds) * perSecond)
            filled = max(filled, now)
            return tokens >= 1
        }
    }

    private var failing: [AnyIPAddress: Bucket] = [:]
    /// When a datagram from each source last opened.
    private var proven: [AnyIPAddress: Instant] = [:]
    private var unknownSources: Bucket

    static let unknownSourceFailures = 200.0
    static let memberFailures = 10_000.0
    /// How many datagrams a second may fail to open, for all unknown senders together.
    static let allFailures = 20_000.0
    static let maxSources = 1_024
    static let maxProven = 8_192
    private static let provenFor = Duration.seconds(600)

    init(at now: Instant) { unknownSources = Bucket(tokens: Self.allFailures, filled: now) }

    /// Whether a datagram from this source should be opened at all.
    mutating func mayTry(_ source: AnyIPAddress, at now: Instant) -> Bool {
        let isMember = isProven(source, now)
        if !isMember, !unknownSources.refill(Self.allFailures, Self.allFailures, now) { return false }
        let rate = isMember ? Self.memberFailures : Self.unknownSourceFailures
        return failing[source]?.refill(rate, rate, now) ?? true
    }

    mutating func opened(_ source: AnyIPAddress, at now: Instant) {
        if proven[source] == nil, proven.count >= Self.maxProven {
            proven = proven.filter { now - $0.value < Self.provenFor }
            guard proven.count < Self.maxProven else { return }
        }
        proven[source] = now
    }

    mutating func failed(_ source: AnyIPAddress, at now: Instant) {
        let isMember = isProven(source, now)
        let burst = isMember ? Self.memberFailures : Self.unknownSourceFailures
        if !isMember { unknownSources.tokens -= 1 }
        if failing[source] == nil, failing.count >= Self.maxSources {
            // Drop the sources whose budget is full again.
            failing = failing.filter { now - $0.value.filled < .seconds(2) }
            // This many failing sources at once must be forged. The limit for all unknown senders applies to them.
            guard failing.count < Self.maxSources else { return }
        }
        failing[source, default: Bucket(tokens: burst, filled: now)].tokens -= 1
    }

    private func isProven(_ source: AnyIPAddress, _ now: Instant) -> Bool {
        proven[source].map { now - $0 < Self.provenFor } ?? false
    }
}
