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

    static func makeKeeper(_ kernel: KernelSession) -> any TunnelKeeper { Keeper(kernel) }

    init?(_ configuration: DataplaneConfiguration) {
        self.configuration = configuration
        guard servesAllPeers || configuration.isAutomatic else { return nil }
    }

    private var servesAllPeers: Bool {
        settings.backend == .hostGateway || settings.backend == .vxlan && settings.directRouting
    }

    func reach(_ peer: PeerLease, from underlay: Underlay, _ evidence: KernelEvidence) -> Reach {
        guard servesAllPeers || peer.pairing == .sameLink && configuration.triesPlainRoutes else { return .notOffered }
        guard let offer = peer.offer(settings.backend), let address = peer.directAddress.v4 else { return .notOffered }
        guard address != underlay.address else { return .unusable(.ownAddress(address)) }
        if case .vxlan(let vni, _) = offer, vni != settings.vni { return .unusable(.otherVNI(vni)) }
        guard evidence.onLink.contains(address) else { return .unusable(.notOnLink(address)) }
        let end = RemoteEnd(offer: offer, address: .v4(address), proof: peer.directPath)
        return switch configuration.triesPlainRoutes ? peer.plainRoute ?? configuration.firstPlainRouteState : .works {
        case .works: .usable(end)
        case .doubted: .doubted(end)
        case .unproven, .blocked: .standby(end)
        }
    }

    func addEntries(of plan: NetworkPlan, device: Int32, to state: inout DesiredState) {
        plan.forEachPrefix(through: Self.kind) { prefix, path in
            var route = plan.route(to: prefix, on: path, via: path.address, device: plan.underlay.interfaceIndex)
            // The machine's own connections get the address that they would have in a tunnel, and survive a change.
            if configuration.isAutomatic { route.preferredSource = state.address }
            state.routes.append(route)
        }
    }

    private final class Keeper: TunnelKeeper {
        private let kernel: KernelSession

        init(_ kernel: KernelSession) { self.kernel = kernel }

        func reconcileDevice(_ input: PlanInput, report: inout ReconcileReport) -> Link? { nil }

        func gather(_ evidence: inout KernelEvidence, _ input: PlanInput, device: Link?) throws(DataplaneError) {
            evidence.onLink = try kernel.withSocket { socket in
                try Set(input.peers.compactMap(\.directAddress.v4)).filter {
                    try socket.lookup($0)?.isDirect(over: input.underlay.interfaceIndex) == true
                }
            }
        }
    }
}
