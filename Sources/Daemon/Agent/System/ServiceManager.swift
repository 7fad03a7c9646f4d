internal import Glibc

/// Reports the service's state to systemd (sd_notify(3)). Does nothing if NOTIFY_SOCKET is not set.
package struct ServiceManager: Sendable {
    private let path: String?
    /// The watchdog's timeout (WatchdogSec=). The service has to send WATCHDOG=1 twice within that time. Nil if there
    /// is no watchdog.
    package let watchdog: Duration?

    package init(path: String? = Self.variable("NOTIFY_SOCKET"), watchdog: Duration? = Self.watchdogOfEnvironment) {
        self.path = path
        self.watchdog = watchdog
    }

    /// Sets the line of state that `systemctl status` shows.
    /// - Returns: whether the message was sent.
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

    /// - Returns: whether the message was sent.
    @discardableResult
    package func notify(_ state: String) -> Bool {
        guard let path, !path.isEmpty else { return false }
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        var bytes = Array(path.utf8)
        guard bytes.count < MemoryLayout.size(ofValue: address.sun_path) else { return false }
        // A name that begins with @ is abstract: its first byte is zero.
        if bytes.first == UInt8(ascii: "@") { bytes[0] = 0 }
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: bytes) }
        let length = socklen_t(MemoryLayout<sa_family_t>.size + bytes.count + (bytes.first == 0 ? 0 : 1))
        let socket = Glibc.socket(AF_UNIX, Int32(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        guard socket >= 0 else { return false }
        defer { close(socket) }
        // A service manager that hangs must not block the daemon.
        var patience = timeval(tv_sec: 1, tv_usec: 0)
        setsockopt(socket, SOL_SOCKET, SO_SNDTIMEO, &patience, socklen_t(MemoryLayout<timeval>.size))
        let message = Array(state.utf8)
        let sent = withUnsafePointer(to: address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                sendto(socket, message, message.count, Int32(MSG_NOSIGNAL), $0, length)
            }
        }
        return sent == message.count
    }
}
