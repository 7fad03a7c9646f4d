internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Diagnosis

/// How a runtime's network leaves the guests' block alone. A new network does so before the first guest, so that it
/// need not be recreated then.
struct GuestReservation {
    private enum Method {
        case range
        /// Docker, and podman before 4.8, take only a range that is a network.
        case lowerHalf
        /// Docker takes each address by itself, and then gives it to no container, not even as a fixed one.
        case auxiliaryAddresses
        case dhcpRanges
    }

    private let method: Method
    private let subnet: IPv4Block
    private let block: IPv4Block

    static let rangesKey = "ipv4.dhcp.ranges="

    /// Nil if the subnet has no room for guests. Also nil if an older podman needs more than the lower half, and there
    /// are no guests.
    /// - Parameters:
    ///   - podman: its version.
    ///   - count: how many containers the network has.
    init?(for runtime: ContainerRuntime, podman: ProgramVersion?, lease: LeaseVariables, containers count: Int) {
        guard let block = lease.subnet.guestBlock else { return nil }
        self.block = block
        subnet = lease.subnet
        let isCrowded = Self.crowd(count, lowerHalfOf: subnet)
        switch runtime {
        case .docker: method = isCrowded ? .auxiliaryAddresses : .lowerHalf
        case .incus, .lxd: method = .dhcpRanges
        case .podman:
            guard let podman else { return nil }
            method = podman < ProgramVersion(4, 8) ? .lowerHalf : .range
            if method == .lowerHalf, isCrowded, lease.guests == nil { return nil }
        }
    }

    /// Whether so many containers fill three quarters of it.
    static func crowd(_ count: Int, lowerHalfOf subnet: IPv4Block) -> Bool {
        count >= (Int(subnet.last.bits - subnet.base.bits) + 1) * 3 / 8
    }

    var isLowerHalf: Bool { method == .lowerHalf }

    /// Whether Docker assigns this address without being asked for it. Some releases skip the last one of a range.
    func assigns(_ address: IPv4Address) -> Bool {
        !isLowerHalf || address.bits - subnet.base.bits < (subnet.last.bits - subnet.base.bits) / 2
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
