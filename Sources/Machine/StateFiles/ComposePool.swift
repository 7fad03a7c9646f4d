package import Addressing
internal import Formats
internal import LeaseStore
internal import Netlink
internal import POSIX

/// The address pool that `leasectl network docker --compose` has given to Docker.
///
/// A file beside the database has the path of daemon.json, and then one subnet a line. It identifies the pool and its
/// networks once the machine has moved to a cluster with another range.
package struct ComposePool: Equatable, Sendable {
    package static let usualDaemonFile = "/etc/docker/daemon.json"

    package private(set) var daemonFile = Self.usualDaemonFile
    /// The pool's subnet, and earlier ones in which Docker still had networks. Empty if there is no record.
    package private(set) var subnets: [IPv4Block] = []

    package init(beside database: String) {
        let bytes = (try? Files.read(Self.path(beside: database), limit: 64 << 10)) ?? []
        let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init)
        guard let file = lines.first, file.hasPrefix("/") else { return }
        daemonFile = file
        subnets = lines.dropFirst().compactMap { try? IPv4Block(parsing: $0) }
    }

    private static func path(beside database: String) -> String { StateDirectory(ofDatabase: database)[.composePool] }

    /// Does nothing for a user who may not write there.
    package static func remember(_ subnet: IPv4Block, in daemonFile: String, beside database: String) {
        var netlink = try? NetlinkSocket()
        let addresses = ((try? netlink?.addresses()) ?? []).compactMap(\.address.v4)
        let previous = ComposePool(beside: database)
        let subnets = [subnet] + previous.subnets.filter { $0 != subnet && addresses.contains(where: $0.contains) }
        guard previous.subnets != subnets || previous.daemonFile != daemonFile else { return }
        let lines = [daemonFile] + subnets.map(\.description)
        try? Files.write(Array(lines.map { $0 + "\n" }.joined().utf8), to: path(beside: database))
    }

    /// Whether daemon.json makes this subnet Docker's only IPv4 pool.
    /// - Parameter root: a prefix of the file's path.
    package func isConfigured(as subnet: IPv4Block, root: String) -> Bool {
        let settings = try? JSONValue(parsing: Files.read(root + daemonFile), repeatedKeys: .keepLast)
        let pools = settings?["default-address-pools"]?.elements ?? []
        return pools.compactMap { try? IPv4Block(parsing: $0["base"]?.string ?? "") } == [subnet]
    }
}
