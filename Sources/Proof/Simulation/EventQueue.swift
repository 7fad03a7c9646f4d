package import LeaseLedger

/// Events sorted by virtual time. Events at the same time keep the order in which they were added.
package struct EventQueue<Event> {
    /// A class, so that sorting does not copy events.
    private final class Entry {
        let time: Instant
        let number: UInt64
        let event: Event

        init(time: Instant, number: UInt64, event: Event) {
            self.time = time
            self.number = number
            self.event = event
        }
    }

    /// A binary heap.
    private var heap: [Entry] = []
    private var added: UInt64 = 0

    package init() {}

    package var nextTime: Instant? { heap.first?.time }

    private func precedes(_ one: Int, _ other: Int) -> Bool {
        (heap[one].time, heap[one].number) < (heap[other].time, heap[other].number)
    }

    package mutating func add(_ event: Event, at time: Instant) {
        heap.append(Entry(time: time, number: added, event: event))
        added += 1
        var child = heap.count - 1
        while child > 0, precedes(child, (child - 1) / 2) {
            heap.swapAt(child, (child - 1) / 2)
            child = (child - 1) / 2
        }
    }

    package mutating func next() -> (time: Instant, event: Event)? {
        guard !heap.isEmpty else { return nil }
        heap.swapAt(0, heap.count - 1)
        let first = heap.removeLast()
        var parent = 0
        while true {
            var least = parent
            for child in 2 * parent + 1..<2 * parent + 3 where child < heap.count && precedes(child, least) {
                least = child
            }
            guard least != parent else { break }
            heap.swapAt(parent, least)
            parent = least
        }
        return (first.time, first.event)
    }
}
