internal import Addressing
internal import Dataplane

/// How a runtime's network leaves the guests' block alone. A new network does so before the first guest, so that it
/// need not be recreated then.
package struct GuestReservation {
    enum Method {
        case range
        /// Docker, and podman before 4.8, take only a range that is a network.
        case lowerHalf
        /// Docker takes each address by itself, and then gives it to no container, not even as a fixed one.
        case auxiliaryAddresses
        case dhcpRanges
    }

    let method: Method
    private let subnet: IPv4Block
    private let block: IPv4Block

    static let rangesKey = "ipv4.dhcp.ranges="

    /// Describes a reservation of the subnet's guest block. Returns nil if the subnet has no room for guests.
    init?(_ method: Method, in subnet: IPv4Block) {
        guard let block = subnet.guestBlock else { return nil }
        self.method = method
        self.subnet = subnet
        self.block = block
    }

    /// Whether so many containers fill three quarters of it.
    static func crowd(_ count: Int, lowerHalfOf subnet: IPv4Block) -> Bool {
        count >= (Int(subnet.last.bits - subnet.base.bits) + 1) * 3 / 8
    }

    /// The arguments for the runtime's command.
    /// - Parameter kept: the addresses of containers. Those within the block stay theirs.
    func options(besides kept: [IPv4Address]) -> [String] {
        let range = "\(subnet.base.advanced(by: 2))-\(block.base.advanced(by: .max))"
        switch method {
        case .auxiliaryAddresses:
            return subnet.guestAddresses.filter { !kept.contains($0) }.flatMap {
                ["--aux-address", "guest\($0.bits - subnet.base.bits)=\($0)"]
            }
        case .range: return ["--ip-range", range]
        case .lowerHalf: return ["--ip-range", "\(subnet.base)/\(subnet.prefixLength + 1)"]
        case .dhcpRanges:
            let singles = Set(kept.filter(block.contains)).sorted().map { "\($0)-\($0)" }
            return [Self.rangesKey + ([range] + singles).joined(separator: ",")]
        }
    }
}
