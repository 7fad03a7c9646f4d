internal import Glibc
import Testing

extension Integration {
    /// Devices on a machine with a container runtime and a firewall.
    @Suite(.serialized) struct DeviceRuntimeTests {
        /// A sample, and more with the programs of FELT_RUNTIMES.
        static var setups: [(ContainerRuntime.Kind, Firewall?, Backend)] {
            let sample: [(ContainerRuntime.Kind, Firewall?, Backend)] = [(.docker, .ufw, .auto)]
            guard getenv("FELT_RUNTIMES") != nil else { return sample }
            return sample + [
                (.docker, nil, .vxlan), (.docker, .firewalld, .hostGateway), (.podman, .ufw, .vxlan),
                (.podman, .firewalld, .auto), (.lxd, nil, .vxlan),
            ]
        }

        @Test(arguments: setups)
        func `containers keep their addresses and reach a device, also after a reboot`(
            kind: ContainerRuntime.Kind, firewall: Firewall?, backend: Backend
        ) async throws {
            let lab = try Lab(nodes: 2)
            let (shop, hq) = (lab.nodes[0], lab.nodes[1])
            lab.configure { $0.backend = backend }
            shop.options.extra = ["--forward-containers", "--subnet", "10.244.7.0/24"]
            try shop.namespace.set("net/ipv4/ip_forward", to: "0")
            let runtime = try await ContainerRuntime(kind, on: shop)
            Firewall.prepare(runtime.machine)
            var services = try await firewall?.start(on: runtime.machine) ?? []
            defer { withExtendedLifetime(services) {} }
            try await runtime.start()
            try runtime.install()
            try await lab.nodes.bringUp()
            let (pod, lan) = (try hq.addPod(), try await ShopLAN(behind: shop))
            try lan.hosts.ip("route add 10.244.0.0/16 via \(ShopLAN.machine)")
            services.append(try pod.answerCallers(log: "\(lab.folder)/callers"))
            _ = try runtime.fitNetwork()
            try runtime.startContainer("web")
            if kind != .lxd { try runtime.startContainer("old", options: ["--ip", "10.244.7.224"]) }
            let names = kind == .lxd ? ["web"] : ["web", "old"]
            var before: [String] = []
            for name in names { before.append(try await runtime.address(of: name)) }

            let address = try shop.addDevice("printer", ShopLAN.printer, "tcp/9100", "--calls")
            #expect(!before.contains(address))
            _ = try runtime.fitNetwork()
            #expect(try runtime.fitNetwork().output.contains("unchanged"))
            for (name, former) in zip(names, before) {
                #expect(try await runtime.address(of: name) == former)
                try await waitUntil("\(name) answers", pod.ping(former, limit: 1)) { $0.succeeded }
            }
            let marks = [ContainerRuntime.Kind.docker: "guest254", .podman: "end_ip", .lxd: "10.244.7.2-10.244.7.223"]
            let shown = try runtime.mustRun(
                kind == .lxd ? ["network", "show", "felt0"] : ["network", "inspect", "felt"])
            #expect(runtime.isPodman3 || shown.output.contains(marks[kind] ?? "?"), "\(shown)")

            func check() async throws {
                for caller in [pod.namespace.inside([]), try runtime.inside("web")] {
                    try await waitUntil("the printer answers", within: Firewall.timeout) {
                        try call(address, 9_100, from: caller) == lan.answer ? nil : "its answer"
                    }
                    #expect(try call(address, 80, from: caller) == [])
                }
                // firewalld needs a policy of the administrator's for that.
                if firewall != .firewalld { try await lan.hosts.expectAnswer([address], from: pod.address, 7_000) }
                try hq.namespace.ip("route replace \(ShopLAN.till) via \(shop.address)")
                #expect(try hq.namespace.call(ShopLAN.till, 9_100) == [])
            }
            try await check()
            try await shop.waitForRest()
            let report = try shop.doctor()
            #expect(!report.ids.contains("device-blocked"))
            #expect(!report.unknown.contains { $0.reason.contains("forwarded to") }, "\(report.unknown)")

            try await runtime.reboot()
            try shop.namespace.set("net/ipv4/ip_forward", to: "0")
            try lan.connect()
            try lan.hosts.ip("route add 10.244.0.0/16 via \(ShopLAN.machine)")
            services += try await firewall?.start(on: runtime.machine) ?? []
            try await shop.bringUp()
            try await runtime.start()
            try runtime.restartContainer("web")
            _ = try await runtime.address(of: "web")
            try await check()
            // Rules that iptables prints otherwise than they were given would be replaced without end.
            let placed = shop.log.ranges(of: "traffic rules have been put in place").count
            try await Task.sleep(for: .seconds(3))
            #expect(shop.log.ranges(of: "traffic rules have been put in place").count <= placed + 1)
        }
    }
}
