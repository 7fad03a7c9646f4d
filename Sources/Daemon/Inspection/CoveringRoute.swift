package import Addressing
internal import Netlink
internal import POSIX
internal import Synchronization

/// A route that keeps Docker from using a pool. Docker then creates no network, and dockerd may not even start.
package struct CoveringRoute: Sendable {
    package let destination: IPv4Block
    /// Whether the route has link scope, as a route without a gateway does.
    package let isOnLink: Bool
    let interfaceIndex: Int32

    /// The first such route in the main table.
    /// - Parameter docker: Docker's version, or nil if it is unknown. Called only if the answer depends on it.
    package static func over(_ subnet: IPv4Block, docker: () -> ProgramVersion?) throws -> CoveringRoute? {
        var netlink = try NetlinkSocket()
        let routes = try netlink.routes { $0.destination.v4?.contains(subnet) == true }.compactMap {
            route -> CoveringRoute? in
            // A default route does not count, nor does that of docker0, which leaves the subnet.
            guard let block = route.destination.v4, block.prefixLength > 0, !(route.isConnected && block == subnet)
            else { return nil }
            return CoveringRoute(
                destination: block, isOnLink: route.scope == Route.linkScope, interfaceIndex: route.interfaceIndex)
        }
        return routes.first { route in
            guard let limit = route.ignoredSince else { return true }
            return docker().map { $0 < limit } ?? false
        }
    }

    /// The first version of Docker that does not mind this route. Nil if all mind it.
    private var ignoredSince: ProgramVersion? {
        guard isOnLink else { return ProgramVersion(20, 10, 15) }
        // 20.10 minds a VPN's 0.0.0.0/1, and 28 does not.
        return destination.base.isUnspecified ? ProgramVersion(23) : nil
    }
}

/// The version of the installed dockerd, which need not run. Each program file is asked only once.
enum DockerdVersion {
    private static let known = Mutex<(file: Files.Place, version: ProgramVersion)?>(nil)

    static func read() -> ProgramVersion? {
        guard let path = Requirement.path(of: "dockerd"), let file = Files.place(of: path) else { return nil }
        if let last = known.withLock({ $0 }), last.file == file { return last.version }
        guard let run = try? ChildProcess.run([path, "--version"], limit: .seconds(5)), run.end == .exited(status: 0),
            let version = ProgramVersion(in: run.output)
        else { return nil }
        known.withLock { $0 = (file, version) }
        return version
    }
}
