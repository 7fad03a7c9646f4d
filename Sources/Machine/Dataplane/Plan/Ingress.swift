package import Addressing
package import LeaseLedger
internal import Netlink

/// The part of the plan that says what may come in.
package struct Ingress: Hashable, Sendable {
    /// Another machine of the network: a holder, an observer, or one that still runs flannel.
    package struct Member: Hashable, Sendable {
        package var nodeID: NodeID
        /// The machine's addresses on the underlay.
        package var addresses: [AnyIPAddress]
        /// The sources of its containers' packets. A tentative claim counts unless another node claims the subnet, too.
        package var prefixes: [AnyIPBlock]
        /// The machine's link-local address, if plain routes may lead there and the filter checks that.
        var gateway: AnyIPAddress?
    }

    package let networks: [AnyIPBlock]
    /// This node's subnet in each family. Empty while this node holds no subnet.
    package let ownPrefixes: [AnyIPBlock]
    package let tunnels: [TunnelTraits]
    package let refusesCleartext: Bool
    /// Whether packets for the network must not follow the default route, even if some peers get cleartext.
    let isFenced: Bool
    /// Whether the path to a peer can change between interfaces, as with --backend auto.
    let isAutomatic: Bool
    /// The machines that may send to this node, sorted by nodeID.
    package internal(set) var members: [Member]
    /// The members whose cleartext is not accepted, although an earlier instance may have admitted it.
    var withheld: [Member] = []

    package init(_ configuration: DataplaneConfiguration, members: [Member] = []) {
        networks = configuration.networks
        ownPrefixes = configuration.ownPrefixes
        tunnels = configuration.tunnels
        refusesCleartext = configuration.requiresEncryption
        isFenced = configuration.isFenced
        isAutomatic = configuration.isAutomatic
        self.members = members
    }

    package var devices: [String] { tunnels.compactMap(\.device) }

    /// Whether packets in the network's name are checked on every interface, whatever their destination. Other nodes
    /// check only those for containers: a member's answers to an observer arrive without a tunnel.
    var checksAllSources: Bool { refusesCleartext || isAutomatic }

    /// The UDP ports to which peers send their packets.
    package var ports: [UInt16] { tunnels.compactMap(\.port).reduce([]) { $0.contains($1) ? $0 : $0 + [$1] } }

    /// Whether containers' packets also arrive on the underlay itself.
    package var acceptsPlainRoutes: Bool { tunnels.contains { $0.device == nil } }
}
