internal import Addressing
internal import Glibc
internal import Synchronization

/// Writes messages in order to a reader that may stall, without holding up the caller.
///
/// A thread does the writing, and lives while messages wait. If the queue was idle, the caller of an urgent message
/// waits a moment for that thread. So a reader that keeps up has it even if the process is killed next.
final class WriteQueue: Sendable {
    private struct State {
        var messages: [String] = []
        var bytes = 0
        var dropped = 0
        var describeLoss: (@Sendable (Int) -> String)?
        var isWriting = false
    }

    /// Standard error. The process waits for it at its exit, for less than systemd's TimeoutStopSec.
    static let standardError: WriteQueue = {
        atexit { WriteQueue.standardError.flush(within: .seconds(2)) }
        return WriteQueue(maxBytes: 256 << 10) { WriteQueue.writeAll($0, to: STDERR_FILENO) }
    }()

    private static let callerTimeout = Duration.milliseconds(10)

    private let maxBytes: Int
    private let write: @Sendable (String) -> Void
    private let state = Mutex(State())

    /// - Parameters:
    ///   - maxBytes: how much may wait, besides the messages that are being written.
    ///   - write: may block for any time.
    init(maxBytes: Int, write: @escaping @Sendable (String) -> Void) {
        self.maxBytes = maxBytes
        self.write = write
    }

    /// Whether all messages have been written.
    var isIdle: Bool { state.withLock { !$0.isWriting && $0.messages.isEmpty } }

    /// Adds a message. If the queue is full, it drops this one and all others until the reader goes on.
    /// - Parameters:
    ///   - isUrgent: false spares the caller the wait. On a busy machine, it gets the processor back much later.
    ///   - describeLoss: makes the message that stands in for a number of dropped ones.
    func append(_ message: String, isUrgent: Bool = true, describeLoss: (@Sendable (Int) -> String)? = nil) {
        let wasIdle = state.withLock { state in
            if state.bytes < maxBytes {
                state.messages.append(message)
                state.bytes += message.utf8.count
            } else {
                state.dropped += 1
                state.describeLoss = describeLoss
            }
            defer { state.isWriting = true }
            return !state.isWriting
        }
        guard wasIdle else { return }
        guard Threads.startIfPossible({ self.drain() }) else {
            // The next message tries again.
            state.withLock { $0.isWriting = false }
            return
        }
        if isUrgent { flush(within: Self.callerTimeout) }
    }

    /// Waits until all messages have been written, or the time is over.
    func flush(within limit: Duration) {
        let deadline = ContinuousClock.now + limit
        let backoff = Backoff(first: .microseconds(50), limit: .milliseconds(2))
        var wait = backoff.first
        while !isIdle, ContinuousClock.now < deadline {
            usleep(UInt32(wait / .microseconds(1)))
            wait = backoff.next(after: wait)
        }
    }

    private func drain() {
        while true {
            let batch = state.withLock { state in
                defer { state = State(isWriting: !state.messages.isEmpty) }
                return state
            }
            guard !batch.messages.isEmpty else { return }
            for message in batch.messages { write(message) }
            if let notice = batch.describeLoss?(batch.dropped) { write(notice) }
        }
    }

    /// Blocks until the text is written, or the descriptor fails.
    private static func writeAll(_ text: String, to descriptor: Int32) {
        var rest = Array(text.utf8)[...]
        while !rest.isEmpty {
            let count = rest.withUnsafeBytes { Glibc.write(descriptor, $0.baseAddress, $0.count) }
            if count >= 0 {
                rest = rest.dropFirst(count)
            } else if errno == EAGAIN {
                // Another process that shares the descriptor has made it non-blocking.
                var waited = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
                poll(&waited, 1, -1)
            } else if errno != EINTR {
                return
            }
        }
    }
}
