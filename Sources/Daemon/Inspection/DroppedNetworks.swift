internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Formats
internal import Netlink
internal import Problems

/// The machine's other networks whose packets for other machines the filter has dropped within the last minute.
struct DroppedNetworks {
    private var senders: [String] = []
    private var networks: [AnyIPBlock] = []

    /// Returns nil if there are none. A network that has been removed since does not count.
    init?(in network: IPv4Block, of instance: Instance, links: [Link], _ socket: inout NetlinkSocket) {
        let sources = FirewallDriver.droppedSources(in: network, of: instance)
        guard !sources.isEmpty, let routes = try? socket.allRoutes(where: { $0.destination.prefixLength > 1 }) else {
            return nil
        }
        for source in sources.sorted() {
            let matches = routes.filter { $0.destination.contains(source) }
            guard let route = matches.max(by: { $0.destination.prefixLength < $1.destination.prefixLength }),
                let link = links.first(where: { $0.index == route.interfaceIndex && $0.kind == "bridge" })
            else { continue }
            senders.append("\(source) on \(link.name.shown)")
            if !networks.contains(route.destination) { networks.append(route.destination) }
        }
        if networks.isEmpty { return nil }
    }

    /// - Parameters:
    ///   - allowed: the present --allow-from, which `feltd up` would replace.
    ///   - idleWatcher: the unit to start. Nil if a watcher runs.
    func repair(keeping allowed: [AnyIPBlock], idleWatcher: String?) -> ContainerRepair {
        let what = "packets for other machines are dropped: \(senders.listed(4))"
        let admitting: Wording = "\(.up) \((allowed + networks).map { "--allow-from \($0)" }.joined(separator: " "))"
        guard let idleWatcher else {
            let note: Wording = "that admits the whole network; or connect the container to Felt's network"
            return ContainerRepair(what: what, fix: .run(admitting, note: note))
        }
        let note: Wording = "for a container that is on Felt's network too; to admit the whole network: \(admitting)"
        return ContainerRepair(what: what, fix: .run("systemctl enable --now \(idleWatcher)", note: note))
    }
}
