internal import Addressing

/// Datagrams for one destination, end to end, which the kernel can send in one call (UDP_SEGMENT, udp(7)). All have one
/// length, but the last may be shorter.
struct Segments {
    let bytes: UnsafeRawBufferPointer
    let length: Int

    /// UDP_MAX_SEGMENTS (linux/udp.h) before Linux 6.9.
    static let maxCount = 64
    /// The most that UDP over IPv4 carries.
    static let maxBytes = 65_507

    var count: Int { length == 0 ? 1 : (bytes.count + length - 1) / length }

    subscript(index: Int) -> UnsafeRawBufferPointer {
        UnsafeRawBufferPointer(rebasing: bytes.dropFirst(index * length).prefix(length))
    }
}

extension Segments {
    /// A single datagram, which may be empty.
    init(_ datagram: UnsafeRawBufferPointer) { self.init(bytes: datagram, length: datagram.count) }
}

/// Collects the datagrams that one batch of received ones causes, in as few `Segments` as possible. Those for one
/// destination stay in order. The buffers are reused.
struct Outbox {
    enum Destination: Equatable {
        case peer(Endpoint)
        /// This machine's WireGuard device, which knows a peer by its loopback address.
        case device(from: IPv4Address)
    }

    private struct Run {
        var destination: Destination
        var length: Int
        var bytes: [UInt8] = []

        func hasRoom(for datagram: Int) -> Bool {
            let isOpen = bytes.count.isMultiple(of: length) && bytes.count < length * Segments.maxCount
            return isOpen && datagram <= length && bytes.count + datagram <= Segments.maxBytes
        }
    }

    /// Only the first `count` are in use.
    private var runs: [Run] = []
    private var count = 0

    /// Ignores an empty datagram.
    mutating func add(_ datagram: UnsafeRawBufferPointer, for destination: Destination) {
        guard !datagram.isEmpty else { return }
        if let last = runs[..<count].lastIndex(where: { $0.destination == destination }),
            runs[last].hasRoom(for: datagram.count)
        {
            return runs[last].bytes.append(contentsOf: datagram)
        }
        if count == runs.count { runs.append(Run(destination: destination, length: datagram.count)) }
        runs[count].destination = destination
        runs[count].length = datagram.count
        runs[count].bytes.removeAll(keepingCapacity: true)
        runs[count].bytes.append(contentsOf: datagram)
        count += 1
    }

    mutating func drain(_ send: (Segments, Destination) -> Void) {
        for run in runs[..<count] {
            run.bytes.withUnsafeBytes { send(Segments(bytes: $0, length: run.length), run.destination) }
        }
        count = 0
    }
}
