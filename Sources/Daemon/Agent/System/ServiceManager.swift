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
        backlog = WriteQueue(maxBytes: 16 << 10) { _ = Socket.notifyServiceManager($0, at: path) }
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
        let code = backlog.isIdle ? Socket.notifyServiceManager(state, at: path, waits: false) : EAGAIN
        if code == EAGAIN { backlog.append(state) }
        return code == 0 || code == EAGAIN
    }
}
