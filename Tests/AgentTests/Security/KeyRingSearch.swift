@testable import Agent
@testable import Keys

/// Finds every ring that a node can hold after a few steps, and checks all pairs and triples of them. A step is an
/// operation on a ring, or a merge of two rings. So the search covers rings that are exchanged at any time and in any
/// order.
struct KeyRingSearch {
    private enum Operation: String, CaseIterable {
        case add, use, remove, join
    }

    /// A ring, and the shortest way to reach it.
    private struct Found {
        let ring: Int
        /// The keys that were removed on the way.
        let removed: Set<KeyID>
        let steps: String
    }

    private struct Pair: Hashable {
        let left: Int
        let right: Int
    }

    private let keys: [(name: String, key: ClusterKey)]
    /// Each ring once. The search refers to a ring by its index.
    private var rings: [KeyRingState] = []
    private var places: [KeyRingState: Int] = [:]
    private var merges: [Pair: Int] = [:]
    /// The rings by the number of steps that they need.
    private var found: [[Found]] = []

    /// - Parameters:
    /// - starts: the initial rings by name, each with the keys that were removed from it.
    /// - keys: the keys for the operations.
    init(
        from starts: [(name: String, ring: KeyRingState, removed: Set<KeyID>)],
        keys: [(name: String, key: ClusterKey)], steps: Int
    ) {
        self.keys = keys
        var seen: Set<[AnyHashable]> = []
        var level = starts.map { Found(ring: place(of: $0.ring), removed: $0.removed, steps: $0.name) }
        for step in 0...steps {
            if step > 0 { level = next(step) }
            found.append(level.filter { seen.insert([$0.ring, $0.removed]).inserted })
        }
    }

    var ringCount: Int { found.reduce(0) { $0 + $1.count } }

    private mutating func next(_ step: Int) -> [Found] {
        var level: [Found] = []
        for from in found[step - 1] {
            for operation in Operation.allCases {
                for (name, key) in keys {
                    guard let ring = apply(operation, key, to: rings[from.ring]) else { continue }
                    level.append(
                        Found(
                            ring: place(of: ring),
                            removed: operation == .remove ? from.removed.union([key.id]) : from.removed,
                            steps: "\(from.steps), \(operation) \(name)"))
                }
            }
        }
        for first in 0..<step {
            for left in found[first] {
                for right in found[step - 1 - first] {
                    level.append(
                        Found(
                            ring: merge(left.ring, right.ring), removed: left.removed.union(right.removed),
                            steps: "(\(left.steps)) + (\(right.steps))"))
                }
            }
        }
        return level
    }

    /// - Returns: nil if the ring refuses it.
    private func apply(_ operation: Operation, _ key: ClusterKey, to ring: KeyRingState) -> KeyRingState? {
        var ring = ring
        do throws(KeyRingError) {
            switch operation {
            case .add: try ring.add(key)
            case .use: try ring.use(key.id)
            case .remove: try ring.remove(key.id)
            case .join: guard ring.join(with: key) else { return nil }
            }
        } catch { return nil }
        return ring
    }

    private mutating func place(of ring: KeyRingState) -> Int {
        if let place = places[ring] { return place }
        rings.append(ring)
        places[ring] = rings.count - 1
        return rings.count - 1
    }

    private mutating func merge(_ left: Int, _ right: Int) -> Int {
        let pair = Pair(left: left, right: right)
        if let merged = merges[pair] { return merged }
        let merged = place(of: rings[left].merged(with: rings[right]))
        merges[pair] = merged
        return merged
    }

    // MARK: What must hold

    /// The shortest case that violates a rule. Nil if there is none.
    mutating func counterexample(upTo most: Int) -> String? {
        for steps in 0...most {
            if let problem = problemOfOne(steps) ?? problemOfTwo(steps) ?? problemOfThree(steps) { return problem }
        }
        return nil
    }

    private func problemOfOne(_ steps: Int) -> String? {
        guard steps < found.count else { return nil }
        for one in found[steps] {
            let ring = rings[one.ring]
            guard ring.ids.first == ring.sealingID else { return "the sealing key is not there: \(one.steps)" }
            // A node that does not know of the removal may choose the key. Then it seals until there is a later choice.
            if let back = ring.ids.dropFirst().first(where: one.removed.contains) {
                return "\(name(of: back)) was removed and is there: \(one.steps)"
            }
        }
        return nil
    }

    private mutating func problemOfTwo(_ steps: Int) -> String? {
        for first in 0...steps / 2 where steps - first < found.count {
            for left in found[first] {
                for right in found[steps - first] {
                    let merged = merge(left.ring, right.ring)
                    guard merge(right.ring, left.ring) == merged else {
                        return "the order of two counts: \(left.steps) | \(right.steps)"
                    }
                    guard merge(merged, left.ring) == merged, merge(merged, right.ring) == merged else {
                        return "merged again, it is another: \(left.steps) | \(right.steps)"
                    }
                }
            }
        }
        return nil
    }

    private mutating func problemOfThree(_ steps: Int) -> String? {
        for first in 0...steps / 3 where first < found.count {
            for second in first...max(first, (steps - first) / 2) {
                let third = steps - first - second
                guard third >= second, third < found.count else { continue }
                for one in found[first] {
                    for two in found[second] {
                        let both = merge(one.ring, two.ring)
                        for three in found[third] {
                            let merged = merge(both, three.ring)
                            guard merge(one.ring, merge(two.ring, three.ring)) == merged,
                                merge(two.ring, merge(one.ring, three.ring)) == merged
                            else { return "the order of three counts: \(one.steps) | \(two.steps) | \(three.steps)" }
                        }
                    }
                }
            }
        }
        return nil
    }

    private func name(of id: KeyID) -> String { keys.first { $0.key.id == id }?.name ?? "\(id)" }
}
