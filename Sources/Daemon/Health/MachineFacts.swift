package import Addressing
package import ControlAPI
package import Problems

/// The facts about a machine that `Detectors` judge. feltd and doctor gather them, and a fact that they have not read
/// stays nil or empty.
package struct MachineFacts: Sendable {
    /// An address at the other end of a veth: one of the cluster's network, or any on a bridge that Felt has set up.
    package struct Container: Hashable, Sendable {
        package let address: IPv4Address
        /// The container's bridge, or its veth if it has none.
        package let device: String

        package init(address: IPv4Address, device: String) {
            self.address = address
            self.device = device
        }
    }

    /// A route into the cluster's network that Felt did not make.
    package struct Route: Hashable, Sendable {
        package let block: IPv4Block
        package let device: String
        /// The route as ip(8) shows it.
        package let text: String
        /// Whether the route leads packets for this machine's own containers to another machine.
        package var leadsAway = false
        /// Whether the kernel has made it for an address of the device.
        package var isOfAddress = false
        /// Whether the route leads to the veth of a single container.
        package var isOfContainer = false

        package init(block: IPv4Block, device: String, text: String) {
            self.block = block
            self.device = device
            self.text = text
        }
    }

    /// The IPv6 address that a bridge lacks, although its containers send their packets there.
    package struct LostGateway: Hashable, Sendable {
        package let bridge: String
        /// The missing address, with its prefix length.
        package let address: String

        package init(bridge: String, address: String) {
            self.bridge = bridge
            self.address = address
        }
    }

    /// How Felt has given a bridge to a runtime.
    package enum BridgeOwner: Hashable, Sendable {
        /// `leasectl network` made this network.
        case network(runtime: String, name: String)
        /// Docker took it from the pool of `--compose`.
        case compose
        /// A CNI configuration with this machine's subnet names it.
        case cni
    }

    /// A runtime's bridge that should be in this machine's subnet, and is outside the cluster's network.
    package struct FormerBridge: Hashable, Sendable {
        package let name: String
        package let block: IPv4Block
        package let owner: BridgeOwner

        package init(name: String, block: IPv4Block, owner: BridgeOwner) {
            self.name = name
            self.block = block
            self.owner = owner
        }
    }

    /// A route that keeps Docker from using the pool of `--compose`.
    package struct CoveredPool: Hashable, Sendable {
        /// The route as ip(8) shows it, without its gateway.
        package let route: String
        /// The file that configures the pool.
        package let daemonFile: String

        package init(route: String, daemonFile: String) {
            self.route = route
            self.daemonFile = daemonFile
        }
    }

    // MARK: The cluster

    /// feltd's status. Nil while feltd is down.
    package var status: StatusInfo?
    /// The addresses at which this machine receives gossip.
    package var ownAddresses: [AnyIPAddress]?
    package var ownSubnet: IPv4Block?
    package var peerSubnets: [IPv4Block] = []
    package var guestAddresses: [IPv4Address] = []

    // MARK: The kernel

    /// The address at which peers reach this machine, if no interface has it any more.
    package var lostAddress: AnyIPAddress?
    /// The peers that do not answer, and to which the kernel has no route.
    package var unroutedPeers: [AnyIPAddress] = []
    /// The entries of the table of tracked connections, and its size.
    package var connections: (count: Int, limit: Int)?
    package var routes: [Route] = []
    /// net.ipv4.ip_forward, or whether feltd forwards for the containers without it.
    package var forwards: Bool?
    /// The interfaces on the way of containers' packets that do not forward.
    package var unforwardedInterfaces: [String] = []
    /// Whether the machine forwards IPv6. Nil unless the containers should have IPv6.
    package var forwardsIPv6: Bool?
    /// /proc/net/snmp, by protocol and name: "Udp:InDatagrams".
    package var packetCounters: [String: UInt64] = [:]
    package var areChecksumErrorsRising = false

    // MARK: Other firewalls

    /// The problems with the containers' connections and queries that feltd's counters and test packets show.
    package var firewallProblems: Set<Problem> = []

    // MARK: Containers

    /// The machine's containers, including those with an address of another subnet.
    package var containers: [Container] = []
    /// The containers that have no address in this machine's subnet.
    package var strandedContainers: [Container] = []
    /// The containers of its subnet whose packets the kernel does not send to their bridge or veth.
    package var misledContainers: [Container] = []
    /// The misled containers for which the main table is at fault, and not a routing rule.
    package var unroutedContainers: [Container] = []
    /// The parts of this machine's subnets that are no part of the cluster: Docker's internal networks.
    package var closedNetworks: [AnyIPBlock] = []
    package var lostGateways: [LostGateway] = []
    /// The bridges that have this machine's whole IPv4 subnet and nothing of its IPv6 subnet.
    package var ipv4Bridges: [String] = []
    /// Left by a move to a cluster with another range.
    package var formerBridges: [FormerBridge] = []
    package var coveredPool: CoveredPool?
    /// Running containers that `leasectl network` has left without their network.
    package var disconnectedContainers: ContainerRepair?
    /// A network that `leasectl network` has kept, although its MTU is too large.
    package var oversizedNetwork: ContainerRepair?
    /// A network that it has kept, although neither Docker nor feltd masquerades for it.
    package var unmasqueradedNetwork: ContainerRepair?
    /// The other networks of this machine that have just tried to reach other machines.
    package var droppedNetworks: ContainerRepair?

    // MARK: The store's file system

    package var isDiskReadOnly = false
    package var freeDiskBytes: UInt64?

    // MARK: Names

    /// Why dnsmasq cannot be used.
    package var dnsmasqProblem: String?
    /// A name for which dnsmasq should answer, and does not.
    package var unansweredName: String?
    /// A name for which no query can be sent, because no server in resolv.conf has a route.
    package var unaskedName: String?
    /// The runtimes whose watchers should run and do not.
    package var deadWatchers: [String] = []

    package init(status: StatusInfo? = nil) { self.status = status }

    package var ownContainers: [Container] { containers.filter { ownSubnet?.contains($0.address) == true } }

    /// Leaves out the containers of closed networks, which may be cut off on purpose.
    func open(_ containers: [Container]) -> [Container] {
        containers.filter { container in !closedNetworks.contains { $0.contains(.v4(container.address)) } }
    }

    /// The problems that feltd reports. A problem is left out if its cause is reported too.
    package var problems: [Problem] { Detectors.all.filter { $0.isReported(in: self) }.map(\.problem).roots }
}

extension StatusInfo {
    /// The problems of this node. Its peers get the same list.
    package var ownProblems: [Problem] { codes?.all ?? MachineFacts(status: self).problems }
}
