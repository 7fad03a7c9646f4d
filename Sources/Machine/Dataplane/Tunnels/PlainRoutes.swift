internal import Addressing
internal import DataPath
internal import LeaseLedger
internal import Netlink

/// Routes through peers on the same link, without encapsulation: host-gw, auto and --direct-routing.
struct PlainRoutes: Tunnel {
    static let kind = BackendKind.hostGateway
    static let deviceKind: String? = nil

    let traits = TunnelTraits(kind: Self.kind, title: "plain routes", steps: [.arp], lane: .plain)
    private let configuration: DataplaneConfiguration
    private var settings: NetworkSettings { configuration.settings }

    static func makeDriver(_ kernel: KernelSession) -> any TunnelDriver { Driver(kernel) }

    init?(_ configuration: DataplaneConfiguration) {
        self.configuration = configuration
        guard servesAllPeers || configuration.isAutomatic else { return nil }
    }

    private var servesAllPeers: Bool {
        settings.backend == .hostGateway || settings.backend == .vxlan && settings.directRouting
    }

    func reach(_ peer: PeerLease, from underlay: Underlay, _ evidence: KernelEvidence) -> Reach {
        // A neighbour whose feltd is stopped cannot learn that this node declines, and may still send plainly.
        let isDeclined = configuration.declinesPlainRoutes ? peer.isLive : peer.declinesPlainRoutes
        let isChosen = peer.pairing == .sameLink && configuration.triesPlainRoutes && !isDeclined
        guard servesAllPeers || isChosen else { return .notOffered }
        guard let offer = peer.offer(settings.backend) else { return .notOffered }
        let address = peer.directAddress
        guard address != underlay.address else { return .unusable(.ownAddress(address)) }
        if case .vxlan(let vni, _) = offer, vni != settings.vni { return .unusable(.otherVNI(vni)) }
        guard evidence.onLink.contains(address) else { return .unusable(.notOnLink(address)) }
        var end = RemoteEnd(offer: offer, address: address, proof: peer.directPath)
        // IPv6 leaves a tunnel only where the link has an IPv6 network. A link-local address outlasts its prefix.
        if configuration.lacksCommonDevice || peer.ipv6?.sharesNetwork == true {
            end.ipv6Gateway = address.family == .v6 ? address : peer.ipv6?.linkLocal
        }
        return switch configuration.triesPlainRoutes ? peer.plainRoute ?? configuration.firstPlainRouteState : .works {
        case .works: .usable(end)
        case .doubted: .doubted(end)
        case .unproven, .blocked: .standby(end)
        }
    }

    func addEntries(of plan: NetworkPlan, device: Int32, to state: inout DesiredState) {
        plan.forEachPrefix(through: Self.kind) { prefix, path in
            let gateway = prefix.family == .v6 ? path.ipv6Gateway : path.address
            var route = plan.route(to: prefix, on: path, via: gateway, device: plan.underlay.interfaceIndex)
            // The machine's own connections get the address that they would have in a tunnel, and survive a change.
            // Beyond an IPv6 gateway, peers know neither a temporary address nor a way back to the IPv4 LAN.
            if configuration.isAutomatic || gateway?.family == .v6 {
                route.preferredSource = (state.addresses + plan.ownGateways).first {
                    $0.family == prefix.family
                }
            }
            state.routes.append(route)
            if path.isStandby, configuration.isAutomatic, let subnet = prefix.v4 {
                route.destination = AnyIPBlock(only: .v4(subnet.trialAddress))
                state.routes.append(route)
            }
        }
        for peer in plan.peers {
            guard let trial = peer.ipv6Trial else { continue }
            let gateway = peer.path(on: .plain)?.ipv6Gateway
            state.routes.append(
                DesiredState.trialRoute(to: trial.block, via: gateway, device: plan.underlay.interfaceIndex))
        }
    }

    private final class Driver: TunnelDriver {
        private let kernel: KernelSession

        init(_ kernel: KernelSession) { self.kernel = kernel }

        func reconcileDevice(_ input: PlanInput, report: inout ReconcileReport) -> Link? { nil }

        func gather(_ evidence: inout KernelEvidence, _ input: PlanInput, device: Link?) throws(DataplaneError) {
            let gateways = input.configuration.ownPrefixes.map { $0.base.advanced(by: 1) }
            let addresses = try kernel.withSocket { try $0.allAddresses() }
            evidence.ownGateways = addresses.filter { !$0.isTentative }.map(\.address).filter(gateways.contains)
            evidence.onLink = try kernel.withSocket { socket in
                try Set(input.peers.map(\.directAddress)).filter {
                    try socket.lookup($0)?.isDirect(over: input.underlay.interfaceIndex) == true
                }
            }
        }
    }
}
