internal import ControlAPI
import Testing

extension Integration {
    /// What feltd notices about its guests by itself.
    @Suite(.serialized) struct DeviceWatchTests {
        /// Waits until the node's `status` names the problem, or has none about guests.
        private func expect(_ code: String?, on node: Node, fails: Bool = true) async throws {
            try await waitUntil("\(node.name) has \(code ?? "no problem")", node.leasectl.run("status", "-o", "json")) {
                guard let code else { return $0.succeeded && !$0.output.contains("\"device-") }
                return $0.output.contains("\"\(code)\"") && $0.succeeded != fails
            }
            // A peer may get a report that is two seconds old.
            let peer = node.lab.nodes[0]
            try await waitUntil("\(peer.name) sees that", peer.leasectl.run("status", "--all", "-o", "json")) {
                guard let code else { return $0.succeeded }
                return $0.output.contains("\"\(code)\"") && $0.succeeded != fails
            }
        }

        @Test func `a device is followed into a bridge, also after a power cut, and a stranger is not`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0], lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            try lan.hosts.ip("route add 10.244.0.0/16 via \(ShopLAN.machine)")
            let server = try pod.answerCallers(log: "\(lab.folder)/callers")
            let address = try shop.addDevice("printer", ShopLAN.printer, "--calls")
            try await waitUntil("it has answered", shop.devices().map(\.state)) { $0 == [.answers] }
            try lan.moveIntoBridge()
            try await pod.namespace.expectAnswer(lan.answer, from: address)
            try await lan.hosts.expectAnswer([address], from: pod.address, 7_000)
            try await waitUntil("doctor is content", shop.faults()) { $0.isEmpty }
            try shop.loseKernel()
            try shop.namespace.ip("neigh flush dev br-lan")
            try await shop.bringUp()
            try await pod.namespace.expectAnswer(lan.answer, from: address)
            try await expect(nil, on: shop)

            // Another LAN with the same addresses.
            let mac = try lan.hosts.shell("cat /sys/class/net/eth0/address").lines.joined()
            // The stranger stays out also before feltd has noticed it.
            try shop.whilePaused {
                try lan.hosts.ip("link set eth0 down", "link set eth0 address 02:00:00:00:00:77", "link set eth0 up")
                try lan.hosts.ip("route add 10.244.0.0/16 via \(ShopLAN.machine)")
                try shop.namespace.ip("neigh flush dev br-lan")
                try shop.namespace.shell("ping -c 1 -w 10 \(ShopLAN.printer)")
                #expect(try pod.namespace.call(address, 9_100) == [])
                #expect(try lan.hosts.call(pod.address, 7_000) == [], "\(server.log)")
            }
            try await expect("device-moved", on: shop)
            try await shop.namespace.expectAnswer(lan.answer, from: ShopLAN.printer)
            #expect(try pod.namespace.call(address, 9_100) == [])
            #expect(try lan.hosts.call(pod.address, 7_000) == [], "\(server.log)")
            #expect(try shop.faults() == ["device-moved"])

            // On the stored interface, a new MAC address is a new printer.
            try shop.namespace.ip("link delete br-lan", "addr add \(ShopLAN.machine)/24 dev lan0")
            try await pod.namespace.expectAnswer(lan.answer, from: address)
            try await expect(nil, on: shop)
            try await waitUntil("it is stored", readText("\(shop.stateFolder)/guests-seen")) { !$0.contains(mac) }
        }

        @Test func `a device's name omits the machine that has lost it`() async throws {
            let lab = try await Lab.shops(3)
            let (hq, first, second) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            let lans = [try await ShopLAN(behind: first), try await ShopLAN(behind: second)]
            let addresses = [try first.addDevice("printer"), try second.addDevice("printer")]
            let (resolvers, services) = (try Resolvers(in: lab), try [hq.serveNames(), lab.startDNS()])
            defer { withExtendedLifetime(services) {} }
            let pod = hq.pods[0].namespace
            try await resolvers.expect("printer.felt.internal", addresses, in: pod)

            try lans[0].hosts.ip("link set eth0 down")
            try await resolvers.expect("printer.felt.internal", [addresses[1]], in: pod)
            try await pod.expectAnswer(lans[1].answer, from: addresses[1])
            try await expect("device-silent", on: first, fails: false)
            try second.namespace.ip("addr flush dev lan0")
            try await resolvers.expect("printer.felt.internal", addresses, in: pod)
            try lans[0].hosts.ip("link set eth0 up")
            try await resolvers.expect("printer.felt.internal", [addresses[0]], in: pod)
            try await pod.expectAnswer(lans[0].answer, from: addresses[0])
        }

        @Test func `status reports a deleted file, and a container at a guest's address`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let address = try shop.addDevice("printer")
            try await expect(nil, on: shop)
            try shop.namespace.run("rm", "\(shop.stateFolder)/guests")
            try shop.pods[0].namespace.ip("addr add \(address)/24 dev eth0")
            for code in ["guests-unserved", "guest-address-taken"] { try await expect(code, on: shop) }
            try shop.pods[0].namespace.ip("addr del \(address)/24 dev eth0")

            // The running feltd has lost nothing, and writes the file again at the next change.
            try await pod.expectAnswer(lan.answer, from: address)
            try shop.addDevice("till", ShopLAN.till)
            try await expect(nil, on: shop)
            try await shop.restart()
            try await pod.expectAnswer(lan.answer, from: address)

            try shop.stop()
            try shop.namespace.run("rm", "\(shop.stateFolder)/guests")
            try await shop.bringUp()
            #expect(try pod.call(address, 9_100) == [])
            try await expect("guests-unserved", on: shop)
        }
    }
}
