internal import ControlAPI
internal import Netlink
internal import StateFiles

/// The state that `leasectl network` reads before it plans.
struct NetworkFacts {
    /// The runtime's network of the requested name. Nil if there is none.
    var existing: ExistingNetwork?
    /// The network's containers. They are read only if it is missing or may have to change.
    var containers: [AttachedContainer] = []
    /// The containers that an earlier run has disconnected, and failed to connect.
    var waiting: [AttachedContainer] = []
    /// The details that `status` needs about each of `containers` and `waiting`, by name.
    var entries: [String: NetworkBacklog.Container] = [:]
    /// The containers that use the network stack of a bound one.
    var sidecars: [NetworkBacklog.Container] = []
    /// The containers that an earlier run has left to be recreated, and that still exist. Docker starts a stopped one
    /// without the network.
    var stillBound: [NetworkBacklog.Container] = []
}

extension NetworkFacts {
    /// Throws if the machine has no room for the network.
    init(of network: some RuntimeNetwork, isForced: Bool, beside database: String) throws {
        self.init(existing: try network.inspect())
        if ![.fitting, .withoutIPv6].contains(network.presence(of: existing, isForced: isForced)) {
            if existing?.hasSubnet(of: network.lease) != true { try network.lease.checkFree() }
            if existing == nil { try Self.checkBridge(of: network) }
            containers = try network.containers(on: existing)
        }
        waiting = UnconnectedContainers(of: network, beside: database).containers
        for container in waiting + containers { entries[container.name] = network.backlogEntry(for: container.name) }
        sidecars = network.sidecars(of: containers.filter(\.isBound).compactMap { entries[$0.name] })
        stillBound = (NetworkBacklog(beside: database)?.disconnected ?? []).filter { container in
            container.isBound && !network.backlogEntry(for: container.id).id.isEmpty
        }
    }

    /// Throws if the new network's bridge exists. Docker would silently reuse another network's bridge.
    private static func checkBridge(of network: some RuntimeNetwork) throws {
        var netlink = try NetlinkSocket()
        guard let bridge = network.bridge, try netlink.links().contains(where: { $0.name == bridge }) else { return }
        throw ControlError(
            .conflict,
            "there is a bridge \(bridge) already, which is not \(network.runtime.rawValue)'s: remove its network first, "
                + "and the bridge too if it stays (ip link delete \(bridge)), or choose another --name")
    }

    /// The backlog's entries for these containers, and for the sidecars if one of them is bound.
    func backlogEntries(for containers: [AttachedContainer]) -> [NetworkBacklog.Container] {
        let own = containers.compactMap { entries[$0.name]?.bound(if: $0.isBound) }
        return own + (containers.contains(where: \.isBound) ? sidecars.map { $0.bound(if: true) } : [])
    }
}

extension NetworkBacklog.Container {
    func bound(if isBound: Bool) -> Self {
        var entry = self
        entry.isBound = isBound
        return entry
    }
}
