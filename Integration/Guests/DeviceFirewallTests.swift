import Testing

extension Integration {
    /// doctor's verdict on a device, beside what real calls show.
    @Suite(.serialized) struct DeviceFirewallTests {
        @Test func `doctor reports a firewall exactly if it stops a device's service`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            let printer = try shop.addDevice("printer", ShopLAN.printer, "tcp/80,tcp/9000-9200")
            let till = try shop.addDevice("till", ShopLAN.till)
            try await pod.expectAnswer(lan.answer, from: till)
            let answers = "ct state established,related accept"
            let cases: [(rules: String, ports: [Int], report: String?)] = [
                ("policy drop; \(answers); meta l4proto tcp accept", [80, 9_100], nil),
                ("iifname lan0 drop", [], "the answers of the device"),
                ("oifname lan0 tcp dport 9100 drop", [80], "tcp/9100"),
                ("iifname flannel.1 oifname lan0 reject", [], "test packets to the device"),
            ]
            for (rules, ports, report) in cases {
                let chain = "chain on { type filter hook forward priority 0; \(rules); }"
                try shop.namespace.shell("nft 'table inet own { \(chain); }'")
                #expect(try [80, 9_100].filter { try pod.call(printer, $0) == lan.answer } == ports, "\(rules)")
                let findings = try shop.doctor().findings.filter { $0.id == "device-blocked" }
                #expect(findings.map(\.subject) == (report == nil ? [] : ["printer", "till"]), "\(rules)")
                if let report, let finding = findings.first {
                    #expect(findings.allSatisfy { $0.what.contains(report) }, "\(findings)")
                    try await lab.administrator.carryOut(finding.fix, on: shop)
                    try await pod.expectAnswer(lan.answer, from: printer)
                }
                try shop.namespace.shell("nft delete table inet own")
            }
        }

        @Test func `a single machine finds the dropped answers of a device that has only UDP`() async throws {
            let lab = try await Lab.shops(1)
            let shop = lab.nodes[0]
            _ = try await ShopLAN(behind: shop)
            let address = try shop.addDevice("controller", ShopLAN.printer, "udp/47808")
            try await waitUntil("doctor is content", shop.faults()) { $0.isEmpty }
            try shop.namespace.shell("iptables -t mangle -A FORWARD -i lan0 -j DROP")
            #expect(try !shop.pods[0].ping(address, limit: 1).succeeded)
            try await lab.administrator.fix("device-blocked", of: "controller", on: shop)
        }

        @Test func `a device behind a router has not moved while its packets still take that router`() async throws {
            let lab = try await Lab.shops(2)
            let (pod, shop) = (lab.nodes[0].pods[0].namespace, lab.nodes[1])
            let lan = try await ShopLAN(behind: shop)
            try lan.hosts.ip("addr add 192.168.9.7/32 dev lo")
            try shop.namespace.ip("route add 192.168.9.7 via \(ShopLAN.till)")
            let address = try shop.addDevice("plc", "192.168.9.7")
            try shop.namespace.ip("route replace default via \(ShopLAN.till)", "route del 192.168.9.7")
            try await pod.expectAnswer(lan.answer, from: address)
            #expect(try !shop.faults().contains("device-moved"))
            try shop.namespace.ip("route replace default via \(ShopLAN.printer)")
            #expect(try pod.call(address, 9_100) == [])
            #expect(try shop.faults().contains("device-moved"))
        }
    }
}
