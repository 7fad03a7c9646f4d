package import Addressing
internal import LeaseLedger
package import Netlink

/// The nftables table that sends DNS queries for Felt's suffix and for the cluster's reverse zones to this machine's
/// dnsmasq, whichever server they were meant for. Other queries pass unchanged, so they work whether or not Felt does.
package struct NameDiversion: Hashable, Sendable {
    /// The connections from a client to an address.
    package struct Call: Hashable, Sendable {
        /// Nil for every client.
        let client: AnyIPAddress?
        let address: AnyIPAddress
        /// Whether they pass a block for every client.
        let isExempt: Bool

        package init(client: AnyIPAddress?, address: AnyIPAddress, isExempt: Bool) {
            self.client = client
            self.address = address
            self.isExempt = isExempt
        }

        fileprivate var rule: String {
            let ip = address.family.keyword
            let source = client.map { "\(ip) saddr \($0) " } ?? ""
            return "\(ip) daddr \(address) \(source)" + (isExempt ? "accept" : "ct direction original drop")
        }
    }

    private let table: String
    package let suffix: String
    package let port: UInt16
    private let network: IPv4Block
    private let ipv6Network: AnyIPBlock?
    private let ownSubnets: [AnyIPBlock]
    private let underlay: String
    /// The rules that keep VXLAN out of connection tracking. They need the same hooks as the queries, and sharing the
    /// chains saves every packet some time.
    package var untracking = Untracking()
    package var counters: ConnectionCounters?
    /// The calls to addresses that clients have got from saved names, and that may be other containers' by now.
    package var blockedCalls: Set<Call> = []

    private static let untrackingNote = "VXLAN needs no tracking"
    /// A runtime may forward a container's query through the bridge of another of its networks.
    private static let bridges = ["br-*", "docker0", "podman*", "cni-podman*"]

    package init(_ configuration: DataplaneConfiguration, suffix: String, port: UInt16, underlay: Underlay) {
        table = Self.table(of: configuration.instance)
        self.suffix = suffix
        self.port = port
        network = configuration.settings.pool.network
        ipv6Network = configuration.hasIPv6 ? configuration.ipv6Pool?.network : nil
        ownSubnets = IPFamily.allCases.compactMap { configuration.ownPrefixes[$0] }
        self.underlay = underlay.name
    }

    package var kernelTable: FirewallTable { FirewallTable(family: FirewallTable.bothFamilies, name: table) }

    /// A table that drops the queries for the suffix from a boot until `keep` replaces it. Otherwise the LAN's resolver
    /// could answer them with any address.
    var bootScript: String {
        let entry = TableContents.Chain(
            name: "leaving", hook: "filter hook postrouting priority filter",
            rules: ["udp dport 53 oifname != \"lo\" goto suffix"])
        let dropping = QueryPattern.all(ofSuffix: suffix).map { "\($0.condition) drop" }
        let chains = [entry, TableContents.Chain(name: "suffix", rules: dropping)]
        return TableContents(network: network, chains: chains, family: "inet").script(for: table)
    }

    /// Loads the table unless it is in place. Blocks until nft has ended.
    package func keep() throws(FirewallError) {
        let listing = try TableListing.read(table, nil)
        if let other = listing?.network, other != network, NetworkClaim.all().contains(where: { $0.network == other }) {
            throw .failed("the network \(other) answers for \(suffix) on this machine; give this one an --instance")
        }
        if let listing, Feature.dispensableSets.contains(where: { contents(without: $0).matches(listing) }) { return }
        do {
            try contents(without: []).load(as: table)
        } catch {
            guard case .refused = error else { throw error }
            try loadWithoutMissingFeatures(after: error)
        }
    }

    /// nft does not say what the kernel lacks, and one refused rule fails the whole table.
    private func loadWithoutMissingFeatures(after refusal: FirewallError) throws(FirewallError) {
        guard Feature.accepts(chain: "") else { throw refusal }
        let missing = Feature.allCases.filter { !Feature.accepts(chain: $0.trial) }
        if let needed = missing.first(where: { !$0.isDispensable }) {
            throw .lacksModule(needed.rawValue)
        }
        guard !missing.isEmpty else { throw refusal }
        try contents(without: missing).load(as: table)
    }

    /// Removes a network's table.
    /// - Parameter network: nil if it is unknown.
    /// - Returns: a description of the table, if there is one.
    @discardableResult package static func remove(
        _ network: IPv4Block?, of instance: Instance, dryRun: Bool = false
    ) throws(FirewallError) -> [String] {
        let table = table(of: instance)
        defer { if !dryRun, !isAnyLoaded { LastQueryRoute.remove() } }
        guard let listing = try TableListing.read(table, nil) else { return [] }
        if let network, listing.network?.overlaps(network) == false { return [] }
        if !dryRun { try listing.removeTable() }
        return ["table inet \(table)"]
    }

    /// Takes `untracking` out of a network's table that `keep` does not look after, as one from a saved ruleset. Behind
    /// some firewalls these rules would stop the tunnel. This needs no nft.
    package static func withdrawUntracking(_ network: IPv4Block, of instance: Instance) throws(FirewallError) {
        guard let listing = try TableListing.read(table(of: instance), nil), listing.network == network else { return }
        do { try listing.table.removeRules(commented: untrackingNote) } catch { throw .failed("\(error)") }
    }

    private static func table(of instance: Instance) -> String { instance.table + "-names" }

    private static var isAnyLoaded: Bool {
        (try? FirewallTable.all())?.contains { $0.name.hasPrefix("felt") && $0.name.hasSuffix("-names") } ?? false
    }

    /// NAT decides once for each flow. Felt's queries get a conntrack zone of their own, so that a resolver can send
    /// them and others from one socket.
    private func contents(without missing: [Feature]) -> TableContents {
        var containers = ["iifname \(underlay.asInterface) accept"]
        containers += ownSubnets.map { "\($0.family.keyword) saddr \($0) goto queries" }
        // With br_netfilter, the pods of a cluster such as kind's ask their own server through this chain.
        containers.append("ip saddr \(network) accept")
        containers += Self.bridges.map { "iifname \"\($0)\" goto queries" }
        let redirect = ["udp dport 53 ct original zone \(port) redirect to :\(port)"]
        // A socket for a link-local server is bound to its interface, from where it cannot reach ::1.
        let linkLocal = "ip6 daddr fe80::/10 udp dport 53 ct original zone \(port) dnat ip6 to ip6 saddr : \(port)"
        let localRedirect = missing.contains(.dnat) ? redirect : [linkLocal] + redirect
        let refusals = LastQueryRoute.refusals(usesFib: !missing.contains(.fib))
        let reverse = [AnyIPBlock(network), ipv6Network].compactMap(\.self).flatMap(QueryPattern.all(ofReverse:))
        let counts = !missing.contains(.counters)
        let tries = counts && !missing.contains(.fib) ? counters : nil
        let tcpEntry = tries.map { [$0.tcpEntry(.tried)] } ?? []
        let udpEntry = tries.map { [$0.udpEntry(.tried)] } ?? []
        let chains: [TableContents.Chain] = [
            .init(name: "containers", rules: containers),
            .init(
                name: "pre", hook: ConnectionCounters.earlyHook,
                rules: ["meta l4proto 17 goto datagrams"] + tcpEntry),
            .init(
                name: "datagrams",
                rules: untracking.incoming.map { "\($0) accept" } + udpEntry + ["udp dport 53 goto containers"],
                notes: untracking.incoming.map { _ in Self.untrackingNote }),
            .init(
                name: "outgoing", hook: "filter hook output priority raw",
                rules: untracking.outgoing.map { "\($0) accept" } + ["udp dport 53 goto queries"],
                notes: untracking.outgoing.map { _ in Self.untrackingNote }),
            .init(name: "queries", rules: ["jump reverse", "jump suffix"]),
            .init(
                name: "divert",
                rules: ["ct original zone set \(port)"] + (counts ? counting(.tried) : []) + ["accept"],
                notes: ["natpre and natout redirect it"]),
            .init(name: "natpre", hook: "nat hook prerouting priority -110", rules: redirect),
            .init(name: "natout", hook: "nat hook output priority -110", rules: localRedirect),
            // A NAT chain sees only the first packet of a flow, and a query that is dropped begins none.
            .init(
                name: "unrouted", hook: "nat hook output priority filter", rules: refusals,
                notes: refusals.map { _ in "no route to its server" }),
            .init(
                name: "server",
                rules: (counts ? counting(.passed).map { "ct status dnat \($0)" } : []) + [
                    "iifname \"lo\" accept", "ct status dnat accept", "ct direction reply accept", "drop",
                ]),
            // Behind other firewalls, so that it counts only the queries which those have passed.
            .init(
                name: "incoming", hook: "filter hook input priority 450",
                rules: ["th dport \(port) meta l4proto { 6, 17 } goto server"]),
            Self.chain("reverse", diverting: reverse),
            Self.chain("suffix", diverting: QueryPattern.all(ofSuffix: suffix)),
        ]
        let all = chains + blocking + (tries?.chains(.tried) ?? [])
        return TableContents(network: network, counters: ConnectionCounters.names(in: all), chains: all, family: "inet")
    }

    /// Comes behind the `ConnectionCounters` and passes `TestTraffic`, so that no other firewall gets the blame.
    private var blocking: [TableContents.Chain] {
        guard !blockedCalls.isEmpty else { return [] }
        let passing =
            ["th dport \(TestTraffic.port) meta l4proto { 6, 17 } accept"]
            + blockedCalls.filter(\.isExempt).map(\.rule).sorted()
        let dropping = blockedCalls.filter { !$0.isExempt }.map(\.rule).sorted()
        return [
            .init(
                name: "saved", hook: "filter hook postrouting priority srcnat - 5", rules: passing + dropping,
                notes: passing.map { _ in "an exception" } + dropping.map { _ in "a saved address; see leasectl names" }
            )
        ]
    }

    /// The rules that count the queries of this network's containers.
    private func counting(_ stage: ConnectionCounters.Stage) -> [String] {
        let counter = "counter name \"\(ConnectionCounters.Flow.queries.counter(stage))\""
        return ownSubnets.map { "\($0.family.keyword) saddr \($0) meta iifkind \"bridge\" \(counter)" }
    }

    private static func chain(_ name: String, diverting patterns: [QueryPattern]) -> TableContents.Chain {
        .init(name: name, rules: patterns.map { "\($0.condition) goto divert" }, notes: patterns.map(\.note))
    }
}

/// A part of the kernel that the table uses, and that a vendor may have left out. Each follows those that it needs.
private enum Feature: String, CaseIterable {
    case natChain = "nft_chain_nat"
    case conntrack = "nft_ct"
    case zones = "CONFIG_NF_CONNTRACK_ZONES"
    case redirect = "nft_redir"
    /// Destination NAT, which only the machine's own queries to a link-local server need.
    case dnat = "nft_nat"
    case fib = "nft_fib_inet"
    case counters = "nft_objref"

    /// The combinations of features without which names still resolve.
    static let dispensableSets: [[Feature]] = [[], [.fib], [.dnat], [.dnat, .fib]].flatMap { [$0, $0 + [.counters]] }

    var isDispensable: Bool { Self.dispensableSets.contains([self]) }

    /// The body of a chain that needs the feature.
    var trial: String {
        let natHook = "type nat hook output priority -110;"
        return switch self {
        case .natChain: natHook
        case .conntrack: "ct status dnat accept;"
        case .zones: "ct original zone 1 accept;"
        case .redirect: "\(natHook) udp dport 53 redirect to :54;"
        case .dnat: "\(natHook) udp dport 53 dnat ip6 to ::1;"
        case .fib: "type filter hook output priority 0; fib daddr type local accept;"
        case .counters: "counter name \"trial\";"
        }
    }

    /// Changes nothing in the kernel.
    static func accepts(chain body: String) -> Bool {
        let counter = body.contains("counter") ? "counter trial { }\n" : ""
        return FirewallCommand.accepts("table inet felt-trial {\n\(counter)chain trial {\n\(body)\n}\n}\n")
    }
}
