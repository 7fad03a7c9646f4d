internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Diagnosis

/// How a runtime's network leaves the guests' block alone.
struct GuestReservation {
    private enum Method {
        /// Docker takes each address by itself.
        case auxiliaryAddresses
        case range
        /// podman before 4.8 takes only a range that is a network.
        case lowerHalf
        case dhcpRanges
    }

    private let method: Method
    private let subnet: IPv4Block
    private let block: IPv4Block

    static let rangesKey = "ipv4.dhcp.ranges="

    /// Nil without guests, and for a podman with CNI, which refuses a container's former address outside the range.
    /// - Parameter podman: its version.
    init?(for runtime: ContainerRuntime, podman: ProgramVersion?, lease: LeaseVariables) {
        guard let guests = lease.guests else { return nil }
        subnet = lease.subnet
        block = guests
        switch runtime {
        case .docker: method = .auxiliaryAddresses
        case .incus, .lxd: method = .dhcpRanges
        case .podman:
            let backend = try? runtime.run(["info", "--format", "backend=[{{.Host.NetworkBackend}}]"])
            guard let podman, backend?.contains("backend=[netavark]") == true else { return nil }
            method = podman < ProgramVersion(4, 8) ? .lowerHalf : .range
        }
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

    /// Tells the operator if the runtime cannot reserve exactly the block.
    static func explain(_ reservation: GuestReservation?, of block: IPv4Block) {
        if reservation == nil {
            Console.note(
                "podman with CNI may give containers the guests' addresses in \(block); `leasectl doctor` reports that")
        } else if reservation?.method == .lowerHalf {
            Console.note(
                "to spare the guests' addresses, podman before 4.8 gives new containers only the lower half of the subnet"
            )
        }
    }
}
