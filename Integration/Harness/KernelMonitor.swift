internal import Glibc

/// Records the kernel's notifications on a node, whoever causes the changes.
final class KernelMonitor {
    private let process: BackgroundProcess
    private let node: Node
    /// The monitor sets routes with this prefix and waits for their notifications. Then it has received all earlier
    /// ones.
    static let marker = "198.51.100."
    private var marks = 0

    init(on node: Node) async throws {
        self.node = node
        process = try BackgroundProcess(
            ["ip", "-n", node.namespace.name, "monitor", "link", "address", "route", "neigh", "nexthop"],
            log: "\(node.folder)/monitor")
        // The first mark may be set before ip listens, so it is set repeatedly.
        try await waitUntil("ip monitor listens") { try mark() }
    }

    /// Sets a marker route and checks whether it was reported. If so, all earlier changes were reported too.
    private func mark() throws -> String? {
        marks += 1
        let route = "\(Self.marker)\(marks % 250)/32"
        try node.namespace.ip("route replace blackhole \(route)")
        usleep(20_000)
        return process.log.contains(route.dropLast(3)) ? nil : "the notification of \(route)"
    }

    /// The notifications so far that concern the overlay: the device, its entries, and routes of Felt's protocol.
    func changes(device: String = "flannel.1") async throws -> [String] {
        try await waitUntil("ip monitor has caught up") { try mark() }
        return trimmedLines(process.log).filter {
            // The kernel itself gives the device a link-local address a second or two after it is up, and later
            // forgets the multicast neighbours of that time.
            ($0.contains(device) || $0.contains("proto 70")) && !$0.contains("fe80::") && !$0.contains("ff00::")
                && !$0.contains("ff02::")
        }
    }
}
