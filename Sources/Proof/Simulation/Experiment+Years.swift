internal import Addressing
internal import FoundationEssentials
internal import Gossip
internal import LeaseLedger

/// A cluster in which a few machines last while tens of thousands come and go.
extension Experiment {
    /// How many times faster than real life the machines come and go. Two years take 17.5 hours of virtual time.
    static let speedUp = 1_000
    private static let day = Duration.seconds(86_400) / speedUp
    private static let between = Duration.milliseconds(1_577)

    /// A new machine joins every 1.6 s: every 26 minutes of real life, 40,000 in two years. It lives for some hours of
    /// real life, then fails, is stopped, or leaves permanently. An operator forgets some of them. There are too few
    /// subnets for all, so absent machines lose theirs. One machine with a pinned subnet is off for 30 days at a time.
    mutating func live(until end: Instant) {
        let lasting = cluster.nodes.count
        let began = cluster.now
        var living: [(index: Int, until: Instant)] = []
        var forgotten: [(nodeID: NodeID, at: Instant)] = []
        var traveller = Traveller(index: cluster.addNode(), nextMove: began + Self.day)
        cluster.start(traveller.index, seeds: seeds)
        for number in 0... {
            let due = began + Self.between * number
            guard due < end else { break }
            cluster.run(for: max(due - cluster.now, .zero))
            while let gone = living.first(where: { $0.until <= cluster.now }) {
                living.removeAll { $0.index == gone.index }
                if number % 7 == 2 {
                    forgotten.append((cluster.nodes[gone.index].identity.nodeID, cluster.now + .seconds(5)))
                }
                finish(gone.index, number: number)
            }
            while let subject = forgotten.first, subject.at <= cluster.now {
                forgotten.removeFirst()
                cluster.give(.ledger(.revoke(subject.nodeID, forget: true)), to: 0)
            }
            if traveller.nextMove <= cluster.now { move(&traveller) }
            let newcomer = cluster.addNode()
            cluster.start(newcomer, seeds: seeds)
            if number % 2 == 0, let last = living.last { cluster.give(.ledger(.endpointAttached), to: last.index) }
            living.append((newcomer, cluster.now + .seconds(Int.random(in: 4...12, using: &random))))
            if number % 16 == 0 { expectWelcome(of: newcomer, lasting) }
            if number % 2_000 == 0 { takeSample(of: lasting, since: began) }
        }
        for remaining in living { cluster.retire(remaining.index) }
        takeSample(of: lasting, since: began)
    }

    private mutating func expectWelcome(of newcomer: Int, _ lasting: Int) {
        let nodeID = cluster.nodes[newcomer].identity.nodeID
        let known = expect("a newcomer is known to all, and has a subnet", within: .seconds(3)) { cluster in
            cluster.nodes[newcomer].claim != nil
                && cluster.nodes.prefix(lasting).allSatisfy { $0.gossip?.ledger?.table[nodeID] != nil }
        }
        if let known { joins.append(known) }
    }

    private mutating func finish(_ index: Int, number: Int) {
        cluster.expectFailure(of: index)
        if number % 5 == 1 { cluster.give(.ledger(.command(.leave)), to: index) }
        if number % 3 == 0 { cluster.stop(index) }
        cluster.retire(index)
    }

    /// Switches the traveller off for 30 days, or on for ten. When it is back, it must have its subnet at once.
    private mutating func move(_ traveller: inout Traveller) {
        let index = traveller.index
        guard !cluster.nodes[index].isRunning else {
            if traveller.subnet == nil, let subnet = cluster.nodes[index].claim?.subnet {
                traveller.subnet = subnet
                cluster.give(.ledger(.command(.pin(subnet))), to: index)
                cluster.run(for: .seconds(1))
            }
            traveller.nextMove = cluster.now + Self.day * 30
            cluster.expectFailure(of: index)
            return cluster.kill(index, power: true)
        }
        traveller.nextMove = cluster.now + Self.day * 10
        cluster.start(index, seeds: seeds)
        let subnet = traveller.subnet
        let returned = expect("a machine that was away for 30 days has its subnet", within: .seconds(3)) { cluster in
            subnet != nil && cluster.nodes[index].claim?.subnet == subnet && cluster.overlaps.isEmpty
        }
        if let returned { heals.append(returned) }
    }

    private mutating func takeSample(of lasting: Int, since began: Instant) {
        cluster.forgetRetired()
        let recent = Report.Measure(Array(joins.dropFirst(sampledJoins)))
        sampledJoins = joins.count
        let largest = cluster.nodes.prefix(lasting).compactMap(\.gossip).max {
            ($0.ledger?.table.count ?? 0) < ($1.ledger?.table.count ?? 0)
        }
        guard let largest, let table = largest.ledger?.table else { return }
        let sample = StateSample(
            days: Int((cluster.now - began) / Self.day), machines: cluster.nodes.count, records: table.count,
            revocations: table.revocations.count, members: largest.members.count, memory: StateSample.residentMemory,
            join: recent)
        samples.append(sample)
        progress(sample)
    }
}

/// A machine that is off for 30 days at a time.
private struct Traveller {
    let index: Int
    /// The subnet that it is pinned to. Nil until it has one.
    var subnet: IPv4Block?
    var nextMove: Instant
}

/// A count of the entries that a lasting machine still stores after many other machines have come and gone.
package struct StateSample: Encodable, Sendable {
    /// Simulated days.
    package let days: Int
    package let machines: Int
    package let records: Int
    package let revocations: Int
    package let members: Int
    /// The resident memory of the whole simulation, in KiB. Zero if the kernel does not tell.
    package let memory: Int
    /// How long machines took to join since the last sample, in seconds.
    package let join: Report.Measure?

    fileprivate static var residentMemory: Int {
        let status = (try? String(contentsOfFile: "/proc/self/status", encoding: .utf8)) ?? ""
        let line = status.split(separator: "\n").first { $0.hasPrefix("VmRSS:") }
        return line.flatMap { Int($0.filter(\.isNumber)) } ?? 0
    }
}
