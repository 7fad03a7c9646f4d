internal import Addressing
package import Netlink

/// Tells the kernel's notifications about the machine's own network from those about containers that start or end.
///
/// After the first kind, feltd lists all links, addresses and routes. For each container, that would make starting many
/// take quadratic time. A container's link is a veth without an address or a default route. Neither the underlay nor a
/// rule depends on one, except on whether a bridge has any.
package struct NetworkChanges {
    package enum Kind: Sendable {
        /// The underlay or the interfaces that rules name may have changed.
        case network
        /// A container's link has come, gone or changed.
        case container
    }

    /// The links that have had an address or a default route.
    private var configured: Set<Int32>
    /// The containers' links that notifications have shown, with their bridges.
    private var containers: [Int32: Int32?] = [:]
    /// The last notification about each bridge. The kernel repeats it for each new port.
    private var bridges: [Int32: Link] = [:]

    package init(configured: Set<Int32>) { self.configured = configured }

    /// Reads this thread's namespace. Call it after subscribing, and after notifications were lost.
    package init() throws(NetlinkError) {
        var socket = try NetlinkSocket()
        let addressed = try socket.allAddresses().filter { $0.address.v6?.isLinkLocal != true }.map(\.interfaceIndex)
        let routed = try socket.allRoutes(where: Self.leadsOutward).map(\.interfaceIndex)
        self.init(configured: Set(addressed + routed))
    }

    /// - Returns: nil if the notification changes neither, as a container's link-local address does.
    package mutating func classify(_ notification: NetlinkNotification) -> Kind? {
        switch notification {
        case .overrun: return .network
        case .link(let link): return classify(link)
        case .removed(.link(let link)):
            containers[link.index] = nil
            bridges[link.index] = nil
            return configured.remove(link.index) == nil && link.kind == "veth" ? .container : .network
        case .address(let entry), .removed(.address(let entry)):
            guard entry.address.v6?.isLinkLocal == true else { return configure(entry.interfaceIndex) }
            return containers.keys.contains(entry.interfaceIndex) ? nil : .network
        case .route(let route), .removed(.route(let route)):
            return Self.leadsOutward(route) ? configure(route.interfaceIndex) : nil
        default: return nil
        }
    }

    private mutating func classify(_ link: Link) -> Kind? {
        if link.kind == "bridge", bridges.updateValue(link, forKey: link.index) == link { return nil }
        guard link.kind == "veth", !configured.contains(link.index) else { return .network }
        let isFirstPort = link.master != nil && !containers.values.contains(link.master)
        containers.updateValue(link.master, forKey: link.index)
        return isFirstPort ? .network : .container
    }

    private mutating func configure(_ index: Int32) -> Kind {
        configured.insert(index)
        containers[index] = nil
        return .network
    }

    /// A default route, or one of the two halves by which a VPN replaces it.
    private static func leadsOutward(_ route: Route) -> Bool { route.destination.prefixLength <= 1 }
}
