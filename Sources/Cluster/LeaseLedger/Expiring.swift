/// Something that waits until a deadline.
package protocol Expiring {
    var deadline: Instant { get }
    mutating func delay(by span: Duration)
}

// Other modules call these unspecialised, which is slow even without entries. Most of the time there are none.
extension Dictionary where Key: Comparable, Value: Expiring {
    package var earliestDeadline: Instant? { isEmpty ? nil : values.lazy.map { $0.deadline }.min() }

    /// The entries whose deadlines have passed, sorted by key.
    package func due(_ now: Instant) -> [(key: Key, value: Value)] {
        isEmpty ? [] : lazy.filter { $0.value.deadline <= now }.sorted { $0.key < $1.key }
    }

    package mutating func delayAll(by span: Duration) { for key in keys { self[key]?.delay(by: span) } }
}
