import NetworkTestSupport
import TestNeeds
import Testing

@testable import Netlink

@Suite struct FirewallMonitorTests {
    @Test(
        .needs(.namespaces),
        arguments: ["delete table ip felt", "flush ruleset", "add chain ip felt more", "flush table ip felt"])
    func `a change of Felt's table is reported`(change: String) throws {
        try inPrivateNamespace {
            try shell("nft add table ip felt; nft add chain ip felt c; nft add rule ip felt c accept")
            var listening = try FirewallMonitor(table: "felt")
            try shell("nft '\(change)'")
            let wasReported = try listening.next()
            #expect(wasReported)
            listening.cancellation.cancel()
            let goesOn = try listening.next()
            #expect(!goesOn)
        }
    }

    @Test(arguments: [
        (UInt16(0x0A02), UInt8(2), "felt", true), (0x0A00, 2, "felt", true), (0x0A08, 2, "felt", true),
        (0x0A02, 10, "felt", true), (0x0A02, 1, "felt", false), (0x0A02, 2, "felt2", false),
        (0x0A02, 2, "felt-10.245.0.0-16", true),
        (0x0A0F, 2, "felt", false), (0x0B02, 2, "felt", false),
        // An element was added to a set, and removed. The monitor skips feltd's own.
        (0x0A0C, 2, "felt", true), (0x0A0E, 2, "felt", true),
        // Another firewall was started. iptables has deleted a rule, and has added one.
        (0x0A03, 1, "firewalld", true), (0x0A08, 1, "firewalld", true), (0x0A06, 1, "firewalld", true),
        (0x0A08, 2, "filter", true), (0x0A06, 2, "filter", true), (0x0A06, 2, "nat", false),
    ])
    func `changes of other tables are reported only if they may matter`(
        type: UInt16, family: UInt8, table: String, expected: Bool
    ) {
        let name = Array(table.utf8) + [0]
        var bytes: [UInt8] = [family, 0, 0, 0, UInt8(4 + name.count), 0, 1, 0]
        bytes += name
        bytes.withUnsafeBytes { bytes in
            let message = NetlinkMessage(type: type, flags: 0, sequence: 0, payload: bytes)
            #expect(message.concernsRules(of: "felt") == expected)
            for length in 0..<8 {
                let cut = UnsafeRawBufferPointer(rebasing: bytes[..<length])
                #expect(!NetlinkMessage(type: type, flags: 0, sequence: 0, payload: cut).concernsRules(of: "felt"))
            }
        }
    }
}
