internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Devices on a machine with a container runtime and a firewall.
    @Suite(.serialized, .needs(.runtimes, .firewalls)) struct DeviceRuntimeTests {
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
            #expect(try runtime.fitNetwork().output.contains("unchanged"))
            for (name, former) in zip(names, before) {
                #expect(try await runtime.address(of: name) == former)
                try await waitUntil("\(name) answers", pod.ping(former, limit: 1)) { $0.succeeded }
            }
            let marks = [ContainerRuntime.Kind.docker: "10.244.7.0/25", .podman: "end_ip", .lxd: "7.2-10.244.7.223"]
            let shown = try runtime.mustRun(
                kind == .lxd ? ["network", "show", "felt0"] : ["network", "inspect", "felt"])
            #expect(runtime.isPodman3 || shown.output.contains(marks[kind] ?? "?"), "\(shown)")
            if kind != .lxd {
                // podman 3 hands out the address after the last one, which is the device's.
                try runtime.startContainer("next")
                #expect(try await runtime.address(of: "next") != address)
                try runtime.startContainer("fixed", options: ["--ip", "10.244.7.240"])
                try await waitUntil("it answers", pod.ping("10.244.7.240", limit: 1)) { $0.succeeded }
            }
            if firewall == .firewalld {
                // firewalld 0.9 passes the calls by itself.
                if otherProgram("firewalld") == nil { #expect(try lan.hosts.call(pod.address, 7_000) == []) }
                let words = ["--timeout", "60", "device", "add", "printer", ShopLAN.printer, "tcp/9100", "--calls"]
                let advice = try runtime.machine.mustRun(["leasectl"] + words).errors.split(separator: "\n")
                let commands = advice.filter { $0.contains("firewall-cmd") }.map { $0.replacing("sudo ", with: "") }
                let script = commands.joined(separator: "\n")
                try runtime.machine.mustRun(["sh", "-euc", script], environment: shop.options.environment)
            }

            func check() async throws {
                for caller in [pod.namespace.inside([]), try runtime.inside("web")] {
                    try await waitUntil("the printer answers", within: Firewall.timeout) {
                        try call(address, 9_100, from: caller) == lan.answer ? nil : "its answer"
                    }
                    #expect(try call(address, 80, from: caller) == [])
                }
                try await lan.hosts.expectAnswer([address], from: pod.address, 7_000)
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
            // A runtime and firewalld may still be adding theirs, so one calm spell among several is enough.
            var counts = [shop.log.ranges(of: "traffic rules have been put in place").count]
            while counts.count < 6, Set(counts).count == counts.count {
                try await Task.sleep(for: .seconds(3))
                counts.append(shop.log.ranges(of: "traffic rules have been put in place").count)
            }
            #expect(Set(counts).count < counts.count, "the rules keep changing: \(counts)")
        }

        @Test func `the network of an earlier release is made anew only when the user asks`() async throws {
            let lab = try Lab(nodes: 1)
            let shop = lab.nodes[0]
            shop.options.extra = ["--ip-masq", "--subnet-len", "26", "--subnet", "10.244.7.0/26"]
            let docker = try await ContainerRuntime(.docker, on: shop)
            try await docker.start()
            try docker.install()
            try await shop.bringUp()
            let creation = try docker.fitNetwork(["--print"]).output
            let earlier = creation.replacing(" --ip-range 10.244.7.0/27", with: "").replacing(" guests", with: "")
            #expect(earlier != creation)
            try docker.machine.mustRun(["sh", "-euc", earlier])
            try docker.startContainer("web")
            try docker.startContainer("old", options: ["--ip", "10.244.7.57"])
            func identifier() throws -> [String] {
                try docker.mustRun(["network", "inspect", "--format", "{{.Id}}", "felt"]).lines
            }
            let before = try identifier()
            #expect(try docker.fitNetwork().output.contains("unchanged"))

            func firstGuest() throws -> String {
                try docker.machine.mustRun(["leasectl", "device", "add", "scale", "192.168.50.78", "--dry-run"]).errors
            }
            #expect(try firstGuest().contains("spares it only after `leasectl network docker --name felt`"))
            try shop.addDevice("printer", "192.168.50.77")
            let unit = try readText(DocumentationPage.packageFolder + "/Packaging/systemd/felt-network@.service")
            let variables = unit.split(separator: "\n").filter { $0.hasPrefix("Environment=FELT") }
            let service = ["env"] + variables.map { String($0.dropFirst("Environment=".count)) }
            try docker.machine.mustRun(service + ["leasectl", "network", "docker"])
            try docker.machine.mustRun(["sh", "-c", "SYSTEMD_EXEC_PID=$$ exec leasectl network docker"])
            #expect(try identifier() == before)

            #expect(try docker.fitNetwork().errors.contains("with the same addresses"))
            #expect(try identifier() != before)
            #expect(try await docker.address(of: "old") == "10.244.7.57")

            try shop.leasectl.must("device", "remove", "printer")
            #expect(try firstGuest().hasSuffix("is for guests now\n"))
            try shop.addDevice("printer", "192.168.50.77")

            // The lower half has 30 addresses.
            for number in 1...22 {
                try docker.mustRun(["create", "--network", "felt", "busybox", "sleep", "\(number)"])
            }
            let widened = try docker.fitNetwork(["--print"]).output
            #expect(widened.contains("guest56=10.244.7.56"))
            #expect(widened.contains("--ip-range 10.244.7.0/26"))
        }
    }
}
