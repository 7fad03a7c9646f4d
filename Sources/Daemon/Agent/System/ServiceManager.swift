internal import Glibc
internal import POSIX

/// Reports the service's state to systemd (sd_notify(3)). Does nothing if NOTIFY_SOCKET is not set.
package struct ServiceManager: Sendable {
    private let path: String?
    /// The messages for which the socket had no room. A service manager that hangs must not block the daemon.
    private let backlog: WriteQueue
    /// The watchdog's timeout (WatchdogSec=). The service has to send WATCHDOG=1 twice within that time. Nil if there
    /// is no watchdog.
    package let watchdog: Duration?

    package init(path: String? = Self.variable("NOTIFY_SOCKET"), watchdog: Duration? = Self.watchdogOfEnvironment) {
        self.path = path
        self.watchdog = watchdog
        backlog = WriteQueue(maxBytes: 16 << 10) { _ = Self.send($0, to: path, waits: true) }
    }

    /// Whether a service manager has started this process.
    var isPresent: Bool { path?.isEmpty == false }

    /// Sets the line of state that `systemctl status` shows.
    /// - Returns: whether the message was sent, or waits to be sent.
    @discardableResult
    package func status(_ text: String) -> Bool {
        notify("STATUS=" + text.unicodeScalars.map { $0.value < 0x20 ? " " : String($0) }.joined())
    }

    package func signOfLife() { notify("WATCHDOG=1") }

    /// sd_watchdog_enabled(3).
    package static var watchdogOfEnvironment: Duration? {
        watchdog(microseconds: variable("WATCHDOG_USEC"), process: variable("WATCHDOG_PID"), own: getpid())
    }

    package static func variable(_ name: String) -> String? { getenv(name).map { String(cString: $0) } }

    static func watchdog(microseconds: String?, process: String?, own: Int32) -> Duration? {
        guard let microseconds = microseconds.flatMap({ Int64($0) }), microseconds > 0 else { return nil }
        if let process, Int32(process) != own { return nil }
        return .microseconds(microseconds)
    }

    /// - Returns: whether the message was sent, or waits to be sent.
    @discardableResult
    package func notify(_ state: String) -> Bool {
        let outcome = backlog.isIdle ? Self.send(state, to: path, waits: false) : .noRoom
        if outcome == .noRoom { backlog.append(state) }
        return outcome != .failed
    }

    private enum Outcome { case sent, noRoom, failed }

    private static func send(_ state: String, to path: String?, waits: Bool) -> Outcome {
        guard let path, !path.isEmpty else { return .failed }
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        var bytes = Array(path.utf8)
        guard bytes.count < MemoryLayout.size(ofValue: address.sun_path) else { return .failed }
        // A name that begins with @ is abstract: its first byte is zero.
        if bytes.first == UInt8(ascii: "@") { bytes[0] = 0 }
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: bytes) }
        let length = socklen_t(MemoryLayout<sa_family_t>.size + bytes.count + (bytes.first == 0 ? 0 : 1))
        let socket = Socket.open(AF_UNIX, SOCK_DGRAM)
        guard socket >= 0 else { return .failed }
        defer { close(socket) }
        let flags = Int32(MSG_NOSIGNAL) | (waits ? 0 : Int32(MSG_DONTWAIT))
        let message = Array(state.utf8)
        let sent = withUnsafePointer(to: address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                sendto(socket, message, message.count, flags, $0, length)
            }
        }
        if sent == message.count { return .sent }
        return errno == EAGAIN ? .noRoom : .failed
    }
}
