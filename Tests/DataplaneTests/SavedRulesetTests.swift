import Addressing
import LeaseLedger
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

/// Owners run `nft list ruleset >/etc/nftables.conf`. If nft refuses one line of that file, the machine boots without a
/// firewall. Make/tests.mk repeats this suite with older and newer versions of nft and iptables in PATH.
@Suite(.needs(.namespaces, .programs("iptables"))) struct SavedRulesetTests {
    enum Backend: CaseIterable {
        case vxlan, directRouting, hostGateway, wireGuard, auto, encryptedAuto
    }

    /// A machine with IPv6, names, allow rules, guests, --allow-from and a moved port.
    private struct Machine {
        private let input: PlanInput
        private let members = MemberSets()

        init(_ backend: Backend, network: String) throws {
            let kinds: [Backend: BackendKind] = [.hostGateway: .hostGateway, .wireGuard: .wireGuard]
            var node = try configuration(
                kinds[backend] ?? .vxlan, network: network, directRouting: backend == .directRouting)
            node.isAutomatic = [.auto, .encryptedAuto].contains(backend)
            node.requiresEncryption = backend == .encryptedAuto
            if node.isAutomatic || backend == .wireGuard {
                node.wireGuard = WireGuardOptions(privateKey: [], port: 61_473, sharedPort: 8_473)
            }
            node.ipv6Pool = IPv6Pool(node.settings, clusterID: 7)
            node.hasIPv6 = true
            let peers = try twoPeers()
            var input = PlanInput(node, underlay: try eth0(), peers: peers)
            input.members = peers.map { peer in
                let prefixes = [AnyIPBlock(peer.subnet), node.ipv6Pool?.subnet(beside: peer.subnet)]
                return .init(nodeID: peer.nodeID, addresses: [peer.publicIP], prefixes: prefixes.compactMap(\.self))
            }
            self.input = input
            members.admit(input.ingress, keepsUnknown: false)
        }

        /// Writes the rules as a feltd does that has just started.
        func start(sharingChains: Bool) throws {
            let plan = try plan()
            var driver = FirewallDriver(instance: .unnamed, members: members)
            _ = try driver.keep(plan, leavesUntracking: sharingChains)
            var names = NameDiversion(
                input.configuration, suffix: "felt.internal", port: 8_475, underlay: input.underlay)
            if let untracking = driver.untracking {
                names.untracking = untracking
                names.counters = plan.counters
            }
            try names.keep()
        }

        private func plan() throws -> FirewallPlan {
            let node = input.configuration
            let subnet = try #require(node.ownSubnet)
            let allowed: [AnyIPBlock] = try ["192.0.2.0/25", "2001:db8:1::/61"].map { try block($0) }
            var runtimes = RuntimeRules(
                network: node.settings.pool.network, ownSubnet: subnet, devices: input.ingress.devices,
                usesPlainRoutes: input.ingress.acceptsPlainRoutes, ports: [8_473, 8_472], underlay: "eth0",
                bridge: "cni0")
            runtimes.pathAddresses = try ["192.168.50.1", "2001:db8::1"].map { try address($0) }
            runtimes.namePort = 8_475
            var plan = FirewallPlan(
                masquerades: true, runtimes: runtimes, keepsRuntimes: true, sharedPort: node.wireGuard?.sharing)
            let peer = Endpoint(address: try AnyIPAddress(parsing: "203.0.113.7"), port: 8_473)
            plan.movedFlows = [MovedFlow(to: peer, usualPort: 8_473, port: 40_001)]
            plan.ipv6 = FirewallPlan.IPv6(node, underlay: input.underlay)
            plan.untracked = input.underlay.address
            plan.filter = PacketFilter(node, allowed: allowed)
            plan.filter?.clampsSegments = true
            plan.enforce(try allowRules(allowing: allowed))
            plan.admit(try #require(GuestPlan(try Guests.sample(in: subnet), in: subnet, gateway: ClientGateway())))
            return plan
        }

        private func allowRules(allowing allowed: [AnyIPBlock]) throws -> AccessRules {
            let services = try ["tcp/80", "tcp/8000-8099", "udp/53", "icmp"].map {
                try #require(AllowRule.Service(parsing: $0))
            }
            let rules = [
                AllowRule(from: .machine(NodeID(bits: 1)), to: .all, services: services),
                AllowRule(from: .all, to: .container("db", on: .all), services: Array(services.prefix(1))),
            ]
            let plan = AccessPlan(AccessPolicy(rules: rules, groups: [:]), own: NodeID(bits: 0), input)
            var access = AccessRules(plan, input.configuration, probePort: 8_473, allowed: allowed)
            access.named = ["db": [try AnyIPAddress(parsing: "10.244.89.7")]]
            return access
        }
    }

    private func saveAndLoad() throws {
        try shell("rules=$(nft list ruleset) && nft flush ruleset && echo \"$rules\" | nft -f -")
    }

    /// Felt's own rules, one a line. The text of the nft under test would not do: it would misread a rule twice.
    private func ownRules() throws -> Set<Substring> {
        let isOld = try shell("nft --version").contains(/v(0|1\.0)\./)
        return Set(try shell(isOld ? Self.textOfSystemNFT : Self.expressions).split(separator: "\n"))
    }

    /// This crashes on the tables of nft 1.1.
    private static let textOfSystemNFT =
        "/usr/sbin/nft --stateless list ruleset 2>/dev/null | sed -n '/^table [a-z6]* felt/,/^}/p'"

    /// The kernel's expressions. nft may update a checksum in another way, and compares three bytes for `quickMatch`.
    /// It also saves `quickUDP` without its first words, and then looks the same protocol up with `meta`.
    private static let expressions = #"""
        nft --debug=netlink list ruleset 2>/dev/null |
            awk '/^  \[/ { printf "%s", $0; next } { printf "\n%s %s %s", $1, $2, $3 }' |
            sed -E '/^[a-z6]+ felt[^ ]* [^ ]+  \[/!d; s/ csum_[^]]*//g
                s/payload load 1b @ network header \+ 9 /meta load l4proto /g
                s/4b (@ network[^]]*])  \[ bitwise[^&]*& 0x00ffffff [^]]*]/3b \1/g
                s/4b (@ network[^]]*])  \[ bitwise[^&]*& 0xffffff00 [^]]*](  \[ cmp [^]]*)00 ]/3b \1\2 ]/g'
        """#

    /// The masks of a /17 and of a /13 end within a byte.
    @Test(
        arguments: Backend.allCases.map { ($0, "10.244.0.0/16") } + [
            (.vxlan, "10.244.0.0/17"), (.auto, "10.240.0.0/13"),
        ])
    func `a saved ruleset loads again, and its rules mean the same`(backend: Backend, network: String) throws {
        try withUnderlay {
            let bridges = ["br-0123456789ab", "brücke+1", "vmbr1"]
            for (number, name) in bridges.enumerated() {
                try shell("ip link add \(name) up type bridge && ip addr add 172.18.\(number).1/24 dev \(name)")
            }
            try shell("ip route add default dev vmbr1 metric 999")
            try Machine(backend, network: network).start(sharingChains: network.hasSuffix("/16"))
            let before = try ownRules()
            #expect(before.count > 200)
            try saveAndLoad()
            let changed = try ownRules().symmetricDifference(before)
            #expect(changed.isEmpty, "\(changed.sorted().joined(separator: "\n"))")
            let trusted = try shell("nft list set ip felt bridges")
            #expect(bridges.map { trusted.contains("\"\($0)\"") } == [true, true, false])
        }
    }

    @Test func `a ruleset that was saved with denials loads again`() throws {
        try withUnderlay {
            try Machine(.vxlan, network: "10.244.0.0/16").start(sharingChains: true)
            try shell(
                """
                set -e
                nft 'add chain inet felt-access.10.244.0.0 denying { type filter hook input priority 0; }'
                nft add rule inet felt-access.10.244.0.0 denying goto from_denied
                ip link set lo up; ping -c2 -i0.01 -W0.1 127.0.0.1 || true
                """)
            let denials = try Denials.read(of: .unnamed, in: block("10.244.0.0/16"))
            #expect(denials?.entries.map(\.packets) == [2])
            try saveAndLoad()
            try shell("nft --json --terse list ruleset")
        }
    }

    @Test(arguments: [Backend.vxlan, .auto])
    func `Felt's rules in iptables are saved with their mark, and the ruleset loads again`(backend: Backend) throws {
        try withUnderlay {
            for chain in ["INPUT", "FORWARD", "OUTPUT"] {
                try shell("iptables -P \(chain) DROP && ip6tables -P \(chain) DROP")
            }
            let machine = try Machine(backend, network: "10.244.0.0/16")
            try machine.start(sharingChains: true)
            let marked = try shell("iptables-save; ip6tables-save").ranges(of: "felt-10.244.0.0/16").count
            #expect(marked > 20)

            // iptables still knows the rules, so a restart replaces none.
            let handles = try shell("nft --handle list table ip filter")
            try machine.start(sharingChains: true)
            #expect(try shell("nft --handle list table ip filter") == handles)

            try shell("iptables-save | iptables-restore")
            try machine.start(sharingChains: true)
            try saveAndLoad()
            #expect(try shell("nft list ruleset").ranges(of: "felt-10.244.0.0/16").count == marked)
        }
    }

    @Test func `cleanup removes the rules in iptables, and leaves the owner's comments alone`() throws {
        try withUnderlay {
            try shell(
                "iptables -P FORWARD DROP && iptables -A INPUT -p udp --dport 9 -m comment --comment mine -j DROP")
            let before = try shell("nft --handle list table ip filter")
            try Machine(.auto, network: "10.244.0.0/16").start(sharingChains: true)
            _ = try FirewallDriver.clean(block("10.244.0.0/16"), of: .unnamed)
            #expect(try shell("nft --handle list table ip filter") == before)
        }
    }
}
