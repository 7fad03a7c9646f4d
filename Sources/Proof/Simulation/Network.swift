internal import Gossip
internal import LeaseLedger

/// The network between the nodes.
package struct Network: Sendable {
    /// The one-way latency, drawn evenly from this range.
    package var latency: ClosedRange<Duration> = .microseconds(200) ... .microseconds(800)
    /// The share of datagrams that is lost, from 0 to 1.
    package var loss = 0.0
    package var duplication = 0.0
    /// The slow uplinks, by the index of their node. Their time comes on top of `latency`.
    package var links: [Int: SlowLink] = [:]
    /// Whether datagrams from one node, by index, reach another.
    package var isConnected: @Sendable (_ from: Int, _ to: Int) -> Bool = { _, _ in true }

    package init() {}

    package mutating func mend() { isConnected = { _, _ in true } }

    func loses(_ random: inout SplitMix64) -> Bool {
        loss > 0 && Double.random(in: 0..<1, using: &random) < loss
    }

    func duplicates(_ random: inout SplitMix64) -> Bool {
        duplication > 0 && Double.random(in: 0..<1, using: &random) < duplication
    }

    /// - Returns: when a packet of this many bytes has passed the two nodes' links. Nil if a queue drops it.
    mutating func cross(_ length: Int, from: Int, to: Int, at now: Instant, using random: inout SplitMix64) -> Instant?
    {
        guard !links.isEmpty else { return now }
        guard let sent = links[from] == nil ? now : links[from]?.carry(length, .up, at: now, using: &random) else {
            return nil
        }
        // The downward queue sees the packets in the order in which they were sent.
        let arrived = links[to] == nil ? now : links[to]?.carry(length, .down, at: now, using: &random)
        return arrived.map { $0 + (sent - now) }
    }

    func delay(_ random: inout SplitMix64) -> Duration {
        let (least, most) = (latency.lowerBound.wholeNanoseconds, latency.upperBound.wholeNanoseconds)
        return .nanoseconds(least + Int64.random(in: 0...max(most - least, 0), using: &random))
    }
}
