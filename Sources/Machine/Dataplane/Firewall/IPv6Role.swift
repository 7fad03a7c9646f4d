internal import Glibc
internal import POSIX

/// Remembers, by an empty file in the state folder, that the machine was no IPv6 router before --ipv6.
///
/// A container runtime turns forwarding on for everything once its network has IPv6, at boot even before feltd starts.
/// Then the kernel no longer tells a host from a router.
package struct IPv6Role: Sendable {
    private let path: String
    /// Nil until it is known, so that the disk is asked only once.
    private var wasHost: Bool?

    package init(stateDirectory: String) { path = "\(stateDirectory)/no-ipv6-router" }

    /// - Returns: whether the machine must not pass packets between its other networks.
    mutating func follow(_ wanted: Forwarding) -> Bool {
        let stored = wasHost ?? Files.exists(path)
        let isHost =
            wanted == .forContainers && (IPv6Forwarding.inKernel != .on || stored && !Self.isConfiguredAsRouter)
        // If the disk refuses it, this instance still knows.
        if isHost, !stored { try? Files.write([], to: path, mode: 0o600, isDurable: false) }
        if stored, !isHost { forget() }
        wasHost = isHost
        return isHost
    }

    package func forget() { unlink(path) }

    private static var isConfiguredAsRouter: Bool {
        let files = Files.entries(of: "/etc/sysctl.d").filter { $0.hasSuffix(".conf") }.map { "/etc/sysctl.d/\($0)" }
        return (files + ["/etc/sysctl.conf"]).contains { file in
            let lines = String(decoding: (try? Files.read(file)) ?? [], as: UTF8.self).split(
                whereSeparator: \.isNewline)
            return lines.contains {
                $0.filter { !$0.isWhitespace }.replacing("/", with: ".").hasPrefix("net.ipv6.conf.all.forwarding=1")
            }
        }
    }
}
