internal import Addressing
internal import LeaseLedger

/// The scenario `routers`.
extension Experiment {
    /// The first node is public or in a cloud. The others are on sites of up to three, behind any kind of router.
    mutating func buildSites() {
        if Bool.random(using: &random) { cluster.addSite([0], behind: .oneToOne) }
        var rest = cluster.nodes.indices.dropFirst()
        while let kind = (Router.Kind.allCases + [.filtering, .symmetric]).randomElement(using: &random), !rest.isEmpty
        {
            let size = kind == .oneToOne || kind == .firewall ? 1 : Int.random(in: 1...3, using: &random)
            let firstHost = UInt32.random(in: 10...13, using: &random)
            let router = cluster.addSite(Array(rest.prefix(size)), behind: kind, firstHost: firstHost)
            cluster.routers[router].lifetime = .seconds(Int.random(in: 30...120, using: &random))
            rest = rest.dropFirst(size)
        }
        for index in cluster.nodes.indices {
            cluster.expectFailure(of: index)
            cluster.nodes[index].relaysPackets = index == 0 || Int.random(in: 0..<4, using: &random) > 0
        }
    }

    /// Causes up to three faults that overlap, ends them, and checks P1.
    mutating func disturbSites() {
        for _ in 0..<Int.random(in: 1...3, using: &random) {
            causeFault()
            pass(.seconds([1, 5, 40, 80, 200].randomElement(using: &random) ?? 1))
        }
        cluster.network.mend()
        let hasMovedFlows = cluster.nodes.contains { !$0.disk.movedPorts.isEmpty }
        let hasStaleEntries = hasMovedFlows || cluster.routers.contains(where: \.lacksNAT)
        for router in cluster.routers.indices {
            cluster.routers[router].hasUplink = true
            cluster.routers[router].lacksNAT = false
        }
        for index in cluster.nodes.indices where !cluster.nodes[index].isRunning { cluster.start(index, seeds: seeds) }
        let limit = Duration.seconds(120 + 12 * cluster.nodes.count)
        if let time = expect("packets arrive", within: limit, grain: .milliseconds(500), \.deliversAll) {
            heals.append(time)
        }
        // Hole punching works again only after a moved flow has returned to the usual port.
        cluster.run(for: hasStaleEntries ? limit + .seconds(900) : limit, grain: .seconds(5)) { $0.pathFaults.isEmpty }
        for fault in cluster.pathFaults { cluster.invariants.broken("P1: \(fault)", at: cluster.now) }
    }

    private mutating func causeFault() {
        let index = Int.random(in: cluster.nodes.indices, using: &random)
        switch (Int.random(in: 0..<7, using: &random), cluster.nodes[index].router) {
        case (0, let router?): cluster.routers[router].hasUplink = false
        case (1, let router?): cluster.restartRouter(router)
        case (2, let router?) where index != 0 && cluster.routers[router].kind != .firewall:
            cluster.restartRouter(router, renumbered: true)
        case (3, _): cluster.network.isConnected = { min($0, $1) != index - 1 || max($0, $1) != index }
        case (4, _): cluster.kill(0, power: true)
        case (5, let router?) where index != 0 && [.filtering, .symmetric].contains(cluster.routers[router].kind):
            cluster.restartRouter(router)
            cluster.routers[router].lacksNAT = true
        default: cluster.kill(index, power: true)
        }
    }
}
