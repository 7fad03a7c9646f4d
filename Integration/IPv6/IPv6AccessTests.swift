internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Who reaches what over IPv6.
    @Suite(.serialized) struct IPv6AccessTests {
        @Test(arguments: [(Backend.vxlan, false), (.vxlan, true), (.hostGateway, false)])
        func `only members reach containers, and nobody the LAN behind the machine`(backend: Backend, overIPv6: Bool)
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (node, member, former) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let (neighbour, behind) = (try lab.addHost("neighbour"), try lab.addNamespace("behind"))
            for node in lab.nodes { try node.namespace.addIPv6(node.index, alone: overIPv6 && node.index > 1) }
            try neighbour.addIPv6(200)
            try neighbour.ip(
                "addr add 2001:db8:50::201/64 dev eth0 nodad preferred_lft 0",
                "-6 route replace default via 2001:db8:50::1")
            try await lab.joinByToken(backend, flags: ["--ipv6", "--allow-from", "2001:db8:50::201"])
            try lab.connectSecondLAN(behind, to: node)
            try node.namespace.ip("addr add 2001:db8:60::1/64 dev eth1 nodad")
            try behind.ip("addr add 2001:db8:60::2/64 dev eth0 nodad")
            let (pod, lan, sender) = (try #require(node.pods[0].ipv6), "2001:db8:60::2", member.pods[0].namespace)
            try await sender.reaches(pod)
            let way = try member.namespace.ip("-6 route show match \(pod) proto 70").output.split(separator: " ")[1...4]
            try member.namespace.ip("route add \(lan) \(way.joined(separator: " "))")
            // It keeps its routes, and filters nothing.
            try member.stop()
            try member.namespace.run("nft", "flush ruleset")
            var letters = [
                sender.letter("member", to: pod), former.pods[0].namespace.letter("former", to: pod),
                former.pods[0].namespace.letter("former, IPv4", to: node.pods[0].address),
                neighbour.letter("allowed", to: pod, from: "[2001:db8:50::201]"),
                node.pods[0].namespace.letter("out", to: lan),
                neighbour.letter("neighbour", to: pod), neighbour.letter("transit", to: lan),
                sender.letter("onward", to: lan),
            ]
            if backend == .vxlan {
                let forged = try #require(former.pods[0].ipv6)
                try sender.ip("addr add \(forged) dev lo preferred_lft 0")
                letters.append(sender.letter("forged", to: pod, from: "[\(forged)]"))
            }
            let boxes = [try await lab.mailbox(in: node.pods[0].namespace), try await lab.mailbox(in: behind)]
            func expect(_ open: Set<String>) async throws {
                #expect(try await Mailbox.deliver(letters, to: boxes, awaiting: open) == open)
            }
            try await expect(["member", "former", "former, IPv4", "allowed", "out"])
            // As a container runtime does at boot.
            try node.stop()
            try node.namespace.shell("nft flush ruleset; sysctl net.ipv6.conf.all.forwarding=1")
            try await node.bringUp()
            try former.stop(SIGKILL)
            // The ban holds, but the rotation cannot finish while a member is off.
            #expect(try node.leasectl.run("node", "ban", former.name, "--force").status == .exited(5))
            try await waitUntil("the ban counts", node.namespace.ip("route show proto 70").lines) { $0.count == 1 }
            try await expect(["member", "allowed", "out"])
            try node.stop()
            // Only the rules have kept the others out.
            try node.namespace.run("nft", "flush ruleset")
            try await expect(Set(letters.map(\.text)))
        }
    }

    @Suite(.serialized, .needs(.runtimes, .firewalls)) struct IPv6RuntimeTests {
        @Test(arguments: [(ContainerRuntime.Kind.docker, Firewall.ufw), (.podman, .firewalld), (.lxd, .ufw)])
        func `a running container gains IPv6 and a name for it behind a firewall`(
            kind: ContainerRuntime.Kind, firewall: Firewall
        ) async throws {
            let lab = try Lab(nodes: 2)
            let (node, member, neighbour) = (lab.nodes[0], lab.nodes[1], try lab.addHost("neighbour"))
            for node in lab.nodes { try node.namespace.addIPv6(node.index, alone: node === member) }
            try neighbour.addIPv6(200)
            try neighbour.ip("route add fd00::/8 via 2001:db8:50::1")
            member.options.join = ["2001:db8:50::1"]
            member.options.extra = ["--ipv6"]
            let runtime = try await ContainerRuntime(kind, on: node)
            func run(_ script: String) throws -> String {
                // Each call of firewall-cmd takes seconds on a busy machine.
                let command = try runtime.machine.run(
                    ["sh", "-euc", script], environment: node.options.environment, limit: .seconds(240))
                guard command.succeeded else { throw LabError(command.report) }
                return command.output
            }
            Firewall.prepare(runtime.machine)
            var services = try await firewall.start(on: runtime.machine)
            defer { withExtendedLifetime(services) {} }
            try await node.bringUp()
            try await member.bringUp()
            try await runtime.start()
            try runtime.install()
            _ = try runtime.fitNetwork()
            if kind == .lxd { _ = try run("ufw allow in on felt0") }
            try runtime.startContainer("web")

            node.options.extra = ["--ipv6"]
            try await node.restart()
            try await runtime.fix("ipv6-bridge")
            if kind == .lxd { try runtime.restartContainer("web") }
            let show = {
                try runtime.run(in: "web", ["ip", "-6", "-br", "addr", "show", "scope", "global", "-tentative"]).output
            }
            try await waitUntil("web has IPv6", show()) { $0.contains("/64") }
            let address = String(try #require(show().split(whereSeparator: \.isWhitespace).last).dropLast(3))
            let (inside, pod) = (try runtime.inside("web"), try member.addPod())
            let box = try await Mailbox(inside, log: "\(lab.folder)/mail-web")
            let letters = [neighbour.letter("neighbour", to: address), pod.namespace.letter("member", to: address)]
            for script in ["true", firewall == .ufw ? "ufw reload" : "firewall-cmd --reload"] {
                _ = try run(script)
                #expect(try await Mailbox.deliver(letters, to: [box], awaiting: ["member"]) == ["member"])
            }
            try await pod.namespace.expectCall(from: inside, at: pod.ipv6, seenAs: address, in: lab)
            try await neighbour.expectCall(from: inside, at: "2001:db8:50::200", seenAs: "2001:db8:50::1", in: lab)

            services.append(try runtime.watchNames())
            services.append(try member.serveNames())
            let query = ["busybox", "nslookup", "-type=aaaa", "web.felt.internal", "2001:db8:50::200"]
            try await waitUntil("the name has the address", pod.namespace.attempt(query)) {
                $0.output.contains(address)
            }

            try node.stop()
            let left = try run(
                "leasectl cleanup >/dev/null; ip6tables-save | cut -d[ -f1; nft list tables"
                    + (firewall == .ufw ? "" : "; firewall-cmd --list-all-zones"))
            #expect(!left.contains("felt-10") && !left.contains("ip6 felt") && !left.contains("8473"))
        }
    }
}
