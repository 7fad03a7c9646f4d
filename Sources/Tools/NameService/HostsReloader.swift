package import Glibc
internal import POSIX

/// Runs beside a dnsmasq that cannot follow a folder, as its child. SIGHUP makes dnsmasq read all hosts files again.
package enum HostsReloader {
    /// Starts it for this process, which is about to become dnsmasq.
    static func start(for folder: String, user: String?) throws {
        // Until dnsmasq has its handler, the signal would end it.
        signal(SIGHUP, SIG_IGN)
        let arguments = ["/proc/self/exe", "names", "reload-hosts", folder, "\(getpid())"]
        _ = try spawn(
            arguments + [user].compactMap(\.self), input: STDIN_FILENO, output: STDOUT_FILENO,
            errors: STDERR_FILENO, hasOwnGroup: false)
    }

    /// - Parameter user: the user that dnsmasq becomes. Without CAP_KILL, root may not signal it then.
    package static func run(folder: String, server: pid_t, user: String?) throws {
        let watch = try FolderWatch()
        try watch.add(folder)
        if let user, let id = getpwnam(user)?.pointee.pw_uid { try systemCall("setuid") { Int(setuid(id)) } }
        // A file may have changed before the watch began.
        var isOutdated = true
        while getppid() == server {
            if isOutdated, kill(server, SIGHUP) == 0 { isOutdated = false }
            var waited = pollfd(fd: watch.number, events: Int16(POLLIN), revents: 0)
            guard poll(&waited, 1, 1_000) > 0 else { continue }
            // One change may touch several files, and dnsmasq answers nothing while it reads.
            usleep(100_000)
            if watch.consumeChanges() { isOutdated = true }
        }
    }
}
