internal import TestNeeds
import Testing

/// A part of nftables that a kernel can be built without.
enum KernelFeature: String, CaseIterable {
    case fib, connectionTracking, counters, counterReferences, nat, masquerading
    /// A rule is then refused for two reasons.
    case fibAndCounterReferences

    /// Its expressions and types of chains.
    fileprivate var names: [String] {
        switch self {
        case .fib: ["fib"]
        case .connectionTracking: ["ct", "notrack"]
        case .counters: ["counter", "objref"]
        case .counterReferences: ["objref"]
        case .nat: ["nat", "masq", "redir"]
        case .masquerading: ["masq"]
        case .fibAndCounterReferences: ["fib", "objref"]
        }
    }

    fileprivate var allowsMasquerading: Bool { !names.contains("masq") }
    fileprivate var allowsCounting: Bool { !names.contains("objref") }
}

extension Integration {
    @Suite(.serialized, .needs(.noSanitizer)) struct KernelFeatureTests {
        /// Spoils the names in REFUSED within the requests of feltd and nft, so that the kernel finds no such module.
        private static let refusal = #"""
            #define _GNU_SOURCE
            #include <dlfcn.h>
            #include <linux/netlink.h>
            #include <stdio.h>
            #include <stdlib.h>
            #include <string.h>
            #include <sys/socket.h>

            static void spoil(char *bytes, size_t count, const char *attribute, size_t size, size_t place) {
                for (char *at = bytes; (at = memmem(at, bytes + count - at, attribute, size)); at += size) at[place] = '-';
            }

            static void refuse(int socket, char *bytes, size_t count) {
                int protocol;
                socklen_t size = sizeof protocol;
                if (getsockopt(socket, SOL_SOCKET, SO_PROTOCOL, &protocol, &size) || protocol != NETLINK_NETFILTER) return;
                char *names = strdupa(getenv("REFUSED")), *name, attribute[32];
                while ((name = strsep(&names, " "))) {
                    // NFTA_EXPR_NAME is 1, and NFTA_CHAIN_TYPE 7.
                    for (int type = 1; type <= 7; type += 6) {
                        int length = strlen(name) + 5;
                        sprintf(attribute, "%c%c%c%c%s", length, 0, type, 0, name);
                        spoil(bytes, count, attribute, length, 4);
                    }
                    // NFTA_OBJ_TYPE with NFT_OBJECT_COUNTER, before NFTA_OBJ_DATA.
                    if (strcmp(name, "counter") == 0) spoil(bytes, count, "\10\0\3\0\0\0\0\1\4\0\4\200", 12, 7);
                }
            }

            int socket(int family, int type, int protocol) {
                if (family == AF_NETLINK && protocol == NETLINK_NETFILTER && !strcmp(getenv("REFUSED"), "all")) protocol = 31;
                return ((typeof(socket) *)dlsym(RTLD_NEXT, "socket"))(family, type, protocol);
            }

            ssize_t sendto(int socket, const void *bytes, size_t count, int flags, __CONST_SOCKADDR_ARG to, socklen_t size) {
                refuse(socket, (char *)bytes, count);
                return ((typeof(sendto) *)dlsym(RTLD_NEXT, "sendto"))(socket, bytes, count, flags, to, size);
            }

            ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
                for (size_t index = 0; index < message->msg_iovlen; index++)
                    refuse(socket, message->msg_iov[index].iov_base, message->msg_iov[index].iov_len);
                return ((typeof(sendmsg) *)dlsym(RTLD_NEXT, "sendmsg"))(socket, message, flags);
            }
            """#

        /// - Parameter feature: nil for all of nftables.
        private func boot(_ node: Node, without feature: KernelFeature?) async throws {
            try await boot(node, refusing: feature?.names.joined(separator: " ") ?? "all")
        }

        private func boot(_ node: Node, refusing names: String) async throws {
            let library = "\(node.folder)/refusal.so"
            if !fileExists(library) {
                try writeText(Self.refusal, to: "\(library).c")
                try Command.mustRun(["gcc", "-shared", "-fPIC", "-o", library, "\(library).c"])
            }
            try node.stop()
            try node.namespace.run("nft", "flush ruleset")
            node.options.environment = ["LD_PRELOAD": library, "REFUSED": names]
            try await node.bringUp()
        }

        @Test func `with VXLAN over IPv6, no missing feature lets a stranger in`() async throws {
            let lab = try Lab(nodes: 2)
            for node in lab.nodes { try node.namespace.addIPv6(node.index, alone: true) }
            let (node, stranger) = (lab.nodes[0], try lab.addHost("stranger"))
            try stranger.addIPv6(200)
            try await lab.joinByToken(.vxlan, flags: ["--ipv6"])
            let target = try #require(node.pods[0].ipv6)
            try stranger.ip("route add \(target) via 2001:db8:50::1")
            let boxes = [try await lab.mailbox(in: node.pods[0].namespace), try await lab.mailbox(in: node.namespace)]
            let letters = [
                stranger.letter("stranger", to: target), stranger.letter("control", to: "2001:db8:50::1"),
                lab.nodes[1].pods[0].namespace.letter("member", to: target),
            ]
            let open: Set = ["member", "control"]
            for feature in KernelFeature.allCases {
                try await boot(node, without: feature)
                #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open, "\(feature)")
            }
        }

        @Test func `without ct, a machine with a device keeps strangers out, and cuts the device off`() async throws {
            let site = try await FilteredSite { _ in }
            let shop = try await ShopLAN(behind: site.node)
            let printer = try site.node.addDevice("printer")
            let caller = site.lab.nodes[1].pods[0].namespace
            try await caller.expectAnswer(shop.answer, from: printer)

            try await boot(site.node, without: .connectionTracking)
            try await site.expectOnlyMembers()
            #expect(try caller.call(printer, 9_100) == [])
            #expect(try site.node.leasectl.run("status").output.contains("this machine's devices are cut off"))
        }

        @Test func `without dynamic sets, the allow rules keep their counters, and denials are unknown`() async throws {
            let company = try await Company()
            let node = company.lab.nodes[2]
            try await company.enable()
            try await company.restrict()
            try await boot(node, refusing: "dynset")
            try await company.expectShopsApart()
            #expect(try node.namespace.run("nft", "list counters").output.contains("counter calls_in_tunnel_denied"))
            #expect(try node.leasectl.must("connections").errors.contains("denials are unknown"))
        }

        @Test func `without nftables, only --no-tunnel-filter opens VXLAN`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, stranger) = (lab.nodes[0], try lab.addHost("stranger"))
            try await lab.joinByToken(.vxlan)
            let (near, far) = (node.pods[0], lab.nodes[1].pods[0])
            let mac = try node.namespace.run("cat", "/sys/class/net/flannel.1/address").lines[0]
            try stranger.ip(
                "link add vx up type vxlan id 1 dstport 8472 remote \(node.address)",
                "addr add \(far.address)/32 dev vx",
                "neigh add \(near.address) lladdr \(mac) dev vx", "route add \(near.address) dev vx")
            let boxes = [try await lab.mailbox(in: near.namespace), try await lab.mailbox(in: node.namespace)]
            let letters = [
                stranger.letter("tunnelled", to: near.address), stranger.letter("control", to: node.address),
            ]

            try await boot(node, without: nil)
            #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: ["control"]) == ["control"])
            let status = try node.leasectl.run("status")
            #expect(!status.succeeded)
            #expect(status.output.contains("--no-tunnel-filter"))

            node.options.extra.append("--no-tunnel-filter")
            try await boot(node, without: nil)
            try await near.exchanges(with: far)
            _ = try await Mailbox.deliver(letters, to: boxes, awaiting: ["tunnelled"])
        }

        @Test func `without nftables, plain routes go on without VXLAN`() async throws {
            let lab = try Lab(nodes: 2)
            try await lab.joinByToken(.vxlan, flags: ["--direct-routing"])
            let node = lab.nodes[0]
            try node.namespace.ip("route flush proto 70")
            try await boot(node, without: nil)
            #expect(try node.namespace.ip("link show type vxlan").lines == [])
            try await node.pods[0].exchanges(with: lab.nodes[1].pods[0])
        }

        @Test(arguments: [(Backend.vxlan, []), (.hostGateway, []), (.auto, ["--ipv6"])] as [(Backend, [String])])
        func `strangers stay out and members pass, whichever feature the kernel lacks`(
            backend: Backend, flags: [String]
        ) async throws {
            // A second bridged uplink has rules of its own.
            let site = try await FilteredSite(backend, flags: flags) { node in
                _ = try node.addBridgeWithCard("vmbr1")
                try node.namespace.ip("addr add 203.0.113.1/24 dev vmbr1")
            }
            let node = site.node
            func ruleset() throws -> String { try node.namespace.run("nft", "--stateless", "list ruleset").output }
            let whole = try ruleset()

            for feature in KernelFeature.allCases {
                try await boot(node, without: feature)
                let rules = try ruleset()
                try #require(rules.contains("chain untunnelled"), "\(feature): no filter\n\(node.log)")
                #expect(rules.count < whole.count, "\(feature) was not refused")
                #expect(rules.contains("counter name \"outsiders\"") == feature.allowsCounting, "\(feature)")
                try await site.expectOnlyMembers(masquerades: feature.allowsMasquerading)
            }
            if backend == .vxlan { try await site.expectStrangerPassesWithoutFelt() }
        }
    }
}
