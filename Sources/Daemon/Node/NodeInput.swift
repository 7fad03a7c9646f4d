package import Addressing
package import ControlAPI
package import Dataplane
package import Gossip
package import Keys
package import LeaseLedger
package import LeaseStore
package import Logging
package import Netlink
package import Paths
package import Routing

extension Node {
    package enum Input: Sendable {
        case start
        /// SIGTERM: the data plane and the lease stay. The node answers with `end` once its last writes are done.
        case stop
        /// `nextDeadline` has come.
        case tick
        /// The answer to the effect `resume`.
        case resume
        /// An operator's command. Its `reply` has the same number.
        case command(Decision<any Sendable>.Step, number: UInt64)
        case jobEnded(ticket: UInt64, Result<MachineJob.Outcome, any Error>)

        // The network
        case datagrams([OpenedDatagram])
        /// Nothing listens at this endpoint. `isFromTarget`: its own machine says so, and not a router on the way.
        case portUnreachable(Endpoint, isFromTarget: Bool)
        /// Anything else that a socket or the names' thread has for gossip.
        case gossip(GossipInput)
        case seedsResolved([(seed: HostPort, found: [Endpoint])])

        // The disk
        /// `problem`: nil if the write is durable. `wasBehind`: it has also made up for writes that had failed.
        indirect case written(Write, problem: String?, wasBehind: Bool = false)
        /// The result of `reserveNumbers`.
        case numbersNotReserved(problem: String)
        /// The result of `verify`: these records do not match their signatures.
        case damaged([SignedRecord])
        /// The result of `readKeyFile`. Nil if there is none, or if it cannot be read.
        case keyFile(KeyRing?)

        // The kernel
        /// A notification of the kernel, a probe, or the result of an effect that `Routing` has caused.
        case routing(Routing.Input)
        /// The result of `checkConflicts`: nothing on this machine conflicts with the settings.
        case settingsFit(NetworkSettings)
        /// The result of `searchContainers`: a description of the first one, if there is any.
        case containersSearched(in: IPv4Block, found: String?)
        /// The result of `findListeners`.
        case listeners([Listener], containers: [IPv4Address])
        /// The result of `readConnections`. Nil if there are no counters.
        case connections(ConnectionCounts?, ConnectionTester.Occasion)
        /// The result of `readPacketCounters`, with keys such as "Udp:InCsumErrors".
        case packetCounters([String: UInt64])
        /// The result of `beginAudit`. See `Routing.Input.audit`.
        case audit(hasSilentFirewall: Bool)
        /// The result of `handOver`.
        case handedOver(problem: String?)

        // The names' thread
        /// The result of `restoreNames`. Gossip has the run directory's lists by now.
        case namesRestored(hasLists: Bool, archived: [SignedDocument])
        /// The result of `addNames`.
        case namesAdded
    }

    /// Carry effects out in their order. Results that are known at once become inputs after the last effect, again in
    /// their order. Large cases are indirect, because each element of an array has the size of the largest.
    package enum Effect: Sendable {
        case reply(Result<any Sendable, any Error>, number: UInt64)
        case job(MachineJob, ticket: UInt64)
        case log(Logger.Level, String, id: String, _ details: [String: String] = [:])
        /// Send an event to the watchers and the hooks.
        case publish(EventInfo)
        /// Tell the service manager that the node is ready, and which subnet it holds.
        case ready(IPv4Block?)
        case end(End)
        /// Pass in `resume` at once. The node has paused so that its datagrams can leave.
        case resume

        // The network
        /// Encrypt with this key, or else with the first one, and send.
        case send([UInt8], to: Endpoint, key: KeyID?)
        /// Encrypt, and send to a group in this LAN.
        case multicast([UInt8], to: Endpoint, into: Underlay)
        /// See `GossipEffect.sendFromPort`.
        case sendFromPort(UInt16?, [UInt8], to: Endpoint)
        case keepalive(Beacon?, to: Endpoint)
        case useKeys(GossipKeys)
        /// Send from these addresses. Traffic within `lans` does not count as the uplink's; nil leaves them as they are.
        case useAddresses([AnyIPAddress], lans: [AnyIPBlock]?)
        /// Join these multicast groups, and leave all others.
        case listen(Set<MulticastMembership>)
        case resolveSeeds([HostPort])
        /// Keep the probes' socket at this endpoint, or close it for nil. `checksAddress`: even if it is there already,
        /// close it if the machine has lost the address.
        case placeProbeSocket(at: Endpoint?, checksAddress: Bool)
        /// Count a packet of this size, which has crossed the uplink inside a tunnel.
        case countOnUplink(Int, at: AnyIPAddress)
        /// See `Routing.Effect.routeFrames`. `devicePort`: that of the WireGuard device.
        case routeFrames(FrameRouter.Route?, to: NodeID, metering: FrameRouter.Metering, devicePort: UInt16?)

        // The disk
        /// Writes are done one after the other.
        indirect case write(Write)
        /// Try whether the disk accepts this node's numbers now. If it does, start a new node with what it holds.
        case reserveNumbers
        /// Check the signatures of these records, at a low priority.
        case verify([SignedRecord])
        /// Read the file of guests, and give `Routing.Input.guests`.
        case readGuests
        case readKeyFile
        /// Remove the invitation's secret from the service's settings.
        case eraseInvitation(JoinToken)

        // The kernel
        case machine(Routing.MachineEffect)
        /// Give `settingsFit`, or end feltd if another network or program has what these settings need.
        /// - Parameter isMember: whether the cluster ran on this machine before the start.
        case checkConflicts(NetworkSettings, Underlay, isMember: Bool)
        /// Apply the goal, and give `Reconciler.Input.reconciled`.
        indirect case reconcile(Reconciliation)
        /// Apply the goal with which the kernel keeps the routers' mappings open while feltd is stopped.
        indirect case handOver(Reconciliation)
        /// Check the firewall, and give `Reconciler.Input.rulesKept`. `members`: those to admit until the first
        /// reconciliation.
        indirect case keepRules(FirewallPlan, members: Ingress?)
        /// See `Routing.Effect.checkInterfaces`.
        case checkInterfaces(reviewsFlows: Bool)
        /// End the connections of bridges that are no longer trusted.
        case reviewFlows
        case readPathEnd(Routing.PathEndQuery)
        /// Keep looking for these devices, and give `Routing.Input.deviceSightings`.
        case watchDevices(Set<DeviceLink>)
        case searchContainers(in: IPv4Block, besidesDevice: String)
        /// List the containers that only a firewall could cut off, in random order, and the ports on which they listen.
        case findListeners(in: IPv4Block, guests: [IPv4Address], underlay: String)
        case readConnections([FirewallTable]?, ConnectionTester.Occasion)
        case readPacketCounters
        case beginAudit
        /// Write the files for container runtimes, or remove them. Both give `Reconciler.Input.leasePublished`.
        case publishLease(LeaseForRuntimes)
        case withdrawLease

        // The names' thread
        /// Start the thread, and pass the saved lists to gossip.
        case restoreNames
        case updateNames(NameSituation)
        /// Pass these lists to gossip.
        case addNames([SignedDocument])
    }

    package enum End: Sendable {
        case stopped
        /// Another machine uses this identity: start again with a new one.
        case newIdentity
        /// The node cannot continue. The message says why, and what to do.
        case failed(StartFailure)
    }

    package struct Write: Sendable {
        package enum Content: Sendable {
            case own(OwnState)
            case batch(StoreScheduler.Batch, rows: [StoredPeer], gone: [NodeID])
            case settings(NetworkSettings)
            case flannelLeases([FlannelLease])
            /// The keys of an open cluster.
            case keys(KeyRingFile)
            /// The same file with a managed cluster's roster.
            case roster(KeyRingFile)
            /// The next instance can do without these two, so a failure is ignored.
            case paths(StoredPaths)
            case devices([DeviceLink: DeviceTracker.Memory])
        }

        /// What goes on once the write has ended.
        enum Waiter {
            case command(ticket: UInt64)
            case stop
        }

        package let content: Content
        let waiter: Waiter?
    }

    package struct Reconciliation: Sendable {
        package let goal: Goal
        package let depth: Reconciler.Depth
        /// See `Reconciler.mustDisconnect`.
        package let disconnects: Bool
    }
}

/// The keys that seal and open datagrams.
package struct GossipKeys: Sendable {
    /// Nil for an insecure cluster.
    package let ring: KeyRing?
    /// The id of the door key. Nil in an open cluster.
    package let door: KeyID?
}

extension GossipKeys {
    /// The keys of a managed cluster.
    /// - Parameter open: the ring that the cluster had while it was open. Its sealing key is the door key.
    init(roster keys: [[UInt8]], open: KeyRingState) {
        let retained = open.ring.keys.filter { $0.id == open.sealingID || open.isOutdated($0.id) }
        self.init(ring: KeyRing(keys.compactMap { ClusterKey(bytes: $0) } + retained), door: open.sealingID)
    }
}

/// An opened datagram, and the key that sealed it.
package struct OpenedDatagram: Hashable, Sendable {
    package var bytes: [UInt8]
    package var source: Endpoint
    /// Meaningless in an insecure cluster.
    package var key: KeyID
    /// The address of this machine at which it arrived, and the interface.
    package var destination: AnyIPAddress?
    package var interfaceIndex: Int32?

    package init(
        bytes: [UInt8], source: Endpoint, key: KeyID, destination: AnyIPAddress? = nil, interfaceIndex: Int32? = nil
    ) {
        self.bytes = bytes
        self.source = source
        self.key = key
        self.destination = destination
        self.interfaceIndex = interfaceIndex
    }
}
