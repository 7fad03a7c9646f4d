package import Addressing
package import DataPath
package import Dataplane
package import Gossip
package import LeaseLedger
package import Paths

extension Routing {
    /// The operator's configuration.
    package struct Options: Sendable {
        package typealias Configure =
            @Sendable (NetworkSettings, _ vtepMAC: MACAddress, _ ownSubnet: IPv4Block?) -> DataplaneConfiguration

        let clusterID: UInt64
        /// The node's record until the ledger starts.
        let firstRecord: NodeRecord
        /// The VXLAN device's address, unless another node turns out to have the same one.
        let vtepMAC: MACAddress
        let dataplane: Configure
        /// The bridge of --cni-conf.
        package var bridge: String?
        package var allowedSources: [AnyIPBlock] = []
        package var clientGateway = ClientGateway()
        package var filtersTunnels = true
        package var forwardsContainers = false
        /// Whether gossip listens on one address only, so that the underlay cannot move.
        package var isBound = false
        package var isInsecure = false
        package var keepsRuntimeRules = true
        package var masquerades = false
        package var tracksTunnel = false

        package init(clusterID: UInt64, firstRecord: NodeRecord, vtepMAC: MACAddress, dataplane: @escaping Configure) {
            self.clusterID = clusterID
            self.firstRecord = firstRecord
            self.vtepMAC = vtepMAC
            self.dataplane = dataplane
        }

        /// Gossip's UDP port.
        var port: UInt16 { firstRecord.endpoint.port }
    }

    /// The state that an earlier instance has left on the disk and in the kernel.
    package struct Inheritance: Sendable {
        package var paths = StoredPaths()
        package var cleartextSubnets: Set<IPv4Block> = []
        /// The neighbours on the underlay's link at the start.
        package var link: [LinkChange] = []
        package var flannelLeases: [FlannelLease] = []
        package var routeMTUs: [IPv4Block: UInt32] = [:]
        package var plainRoutes: [IPv4Block: PlainRouteState] = [:]
        package var namePort: UInt16?
        /// Whether queries for names are held back until the name server runs. False with --no-names.
        package var holdsQueries = false
        /// The containers' addresses by name, as in `Input.namedAddresses`. Nil with --no-names.
        package var namedAddresses: [String: Set<AnyIPAddress>]?
        package var blockedCalls: Set<NameDiversion.Call> = []
        package var guests = GuestReading()
        package var devices = DeviceTracker()

        package init() {}
    }

    package enum Input {
        /// Gossip has handled an input, with these effects.
        case gossip([GossipEffect])
        /// Nothing on this machine conflicts with the network's settings.
        case kernelIsFree
        /// A notification of the kernel, or the result of a `Reconciler.Effect`.
        case kernel(Reconciler.Input)
        /// The result of `readAttachment`.
        case attachment(Result<NetworkAttachment, UnderlaySelectionError>, destinations: Set<AnyIPAddress>)
        /// The result of `readPathEnd`. Nil if the kernel gave no answer.
        case pathEnd(PathEndQuery, PathEnd?, socket: ProbeSocketState)
        /// The result of `openFrameSocket`: its port on the loopback interface. Nil if it cannot be opened.
        case frameSocket(port: UInt16?)
        /// Notifications of the kernel in their order, or the result of `readLink`.
        case link([LinkChange])
        /// A packet from or to this peer has passed on its idle path.
        case packet(of: NodeID)
        /// The result of `readCounters`, by the peer's WireGuard key.
        case counters([[UInt8]: TrafficCounters])
        /// The result of `readSession`.
        case session(TunnelSession, with: NodeID)
        case probe(Probe, from: Endpoint)
        case kernelAnswer(KernelProbe, KernelAnswer)
        /// No socket could be opened for the probe.
        case kernelProbeNotSent(KernelProbe)
        /// A gossip message has arrived from this peer. Needed only while `isTryingUnderlay`.
        case heard(NodeID, from: Endpoint)
        /// The result of `resolve`. Empty if the name has no address now.
        case resolved(NodeID, [AnyIPAddress])
        /// This machine answers DNS queries for containers' names at this port from now on.
        case namePort(UInt16)
        /// The addresses of this machine's containers, by name.
        case namedAddresses([String: Set<AnyIPAddress>])
        /// See `NameDiversion.blockedCalls`.
        case blockedCalls(Set<NameDiversion.Call>)
        /// Peers' packets for the underlay's address also come in on these interfaces.
        case sideInterfaces([String])
        /// The guests file has been read or written.
        case guests(GuestReading)
        case deviceSightings([DeviceLink: DeviceSighting])
        /// The operator ends the lease of a machine that runs flannel and will not join.
        case endLease(FlannelLease)
        /// The operator wants all paths tested.
        case testPaths
        /// A periodic check for changes that the kernel did not announce.
        /// - Parameter hasSilentFirewall: Whether this machine has a firewall whose changes are never announced.
        case audit(hasSilentFirewall: Bool)
        /// The daemon stops.
        case stop
        case tick
    }

    package enum Effect {
        case gossip(GossipInput)
        /// An effect of the reconciler. `reconcile` and `keepRules` apply the current `goal`.
        case kernel(Reconciler.Effect)
        case machine(MachineEffect)
        /// Find out whether the machine's interfaces need other rules, and answer with `rulesChanged` if they do.
        case checkInterfaces
        case readPathEnd(PathEndQuery)
        /// Keep the probes' socket at `probeEndpoint`.
        case placeProbeSocket
        /// Set the route of a peer's frames. Nil if the node is no longer a member.
        case routeFrames(FrameRouter.Route?, to: NodeID, metering: FrameRouter.Metering)
        /// This node's public name resolves to a new address.
        case publishAddress(AnyIPAddress)
        /// `guests` has changed, or a device has been lost or found.
        case guestsChanged
        case storeDevices([DeviceLink: DeviceTracker.Memory])
        /// The kernel has the routes and allow rules of the saved roster, or has refused them.
        case rosterInForce
        case storePaths(StoredPaths)
        case storeFlannelLeases([FlannelLease])
        case notify(Notice)
    }

    /// The effects that concern only the machine's sockets and kernel, and no other part of the node.
    package enum MachineEffect: Sendable {
        /// Read the machine's addresses, and its routes to the destinations. The underlay stays at `keeping` if it can.
        case readAttachment(keeping: AnyIPAddress?, destinations: Set<AnyIPAddress>)
        case readLink(Underlay)
        /// Have the kernel resolve these addresses again.
        case forgetNeighbours(Set<AnyIPAddress>, on: Underlay)
        case confirmNeighbours(Set<AnyIPAddress>, on: Underlay)
        case sendProbe(Probe, to: Endpoint)
        /// Send a probe that the peer's kernel answers. `through`: the interface that the packet must leave by. Nil if
        /// the routes decide.
        case sendKernelProbe(KernelProbe, from: AnyIPAddress, through: Int32?)
        case openFrameSocket
        /// Read WireGuard's byte counters for each peer.
        case readCounters
        case readSession(with: NodeID, key: [UInt8])
        /// Have WireGuard send its next handshake to this peer at once, unless it has a session by now.
        case restartHandshake(key: [UInt8])
        /// The path to this endpoint is lost, so its datagrams may need another source address.
        case forgetSource(for: Endpoint)
        /// Look up the public name of a peer, or of this node.
        case resolve(String, of: NodeID)
    }

    /// Messages for the operator.
    package enum Notice {
        case underlayMoved(Underlay)
        /// Gossip reaches the peer on a new path. The initial path to the first endpoint in its record is not reported.
        case reached(NodeID, Path)
        /// Containers' packets no longer reach a live peer.
        case pathLost(NodeID)
        case pathRegained(NodeID)
        /// The path's MTU has changed. `mtu` is nil if the path is as wide as its tunnel again.
        case resized(NodeID, mtu: Int?)
        /// The path in use is given up. `loss`: the percentage of round trips that were lost.
        case gaveUp(NodeID, loss: Int)
        /// This node's public name has no usable address.
        case nameUnresolved(String)
        case guestsSuspended(Set<String>)
        case laneChanged(NodeID, PlainRouteState)
        case flannelLeaseEnded(FlannelLease, by: NodeRecord, isCutOff: Bool)
    }

    /// A question about this machine's end of the path to a peer.
    package struct PathEndQuery: Sendable {
        enum Purpose {
            /// The peer has asked, in the request with this number.
            case answer(UInt64)
            /// This node has asked the peer, and compares both ends. The peer's report is nil if it has not answered.
            case compare(EndReport?)
            /// A routing rule of this machine has diverted the path, and may be gone.
            case review
        }

        let node: NodeID
        let purpose: Purpose
        /// The peer's subnet. Nil if it holds none.
        package var subnet: IPv4Block?
        package var devices: [String] = []
        /// Whether this machine's address in the overlay may have come or gone without a reconciliation.
        package var mayLackAddress = false
    }

    /// The ICMP error that a `KernelProbe` was meant to cause. Old kernels omit some details.
    package struct KernelAnswer: Sendable {
        /// The error's sender. Nil for IPv6, where any of the peer's addresses may answer, and no router has the
        /// link-local next hop.
        let source: IPv4Address?
        /// The interface on which the error arrived.
        let interfaceIndex: Int32?

        package init(source: IPv4Address?, interfaceIndex: Int32?) {
            self.source = source
            self.interfaceIndex = interfaceIndex
        }
    }

    package enum ProbeSocketState: Sendable {
        case missing
        case open
        /// This machine's firewall has refused the last probe.
        case refused
    }
}
