import Glibc
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Netlink

@Suite(.needs(.namespaces, .programs("iptables"))) struct CommentMatchTests {
    private let table = FirewallTable(family: FirewallTable.ipv4, name: "filter")
    private let felts = "-A INPUT -i flannel.1 -m comment --comment felt -j ACCEPT"
    private let owners = "-A INPUT -s 192.0.2.1/32 -j DROP"

    private func restore(_ rules: String...) {
        let script = (["*filter"] + rules + ["COMMIT"]).joined(separator: "\n")
        #expect(throws: Never.self) { try shell("echo '\(script)' | iptables-restore") }
    }

    @Test func `an owner's rule that takes over a handle is not overwritten`() throws {
        try inPrivateNamespace {
            restore(felts, owners)
            var readings = 0
            try table.change { () throws(NetlinkError) in
                let requests = try table.replacements(ofRulesCommented: "felt")
                readings += 1
                if readings == 1 { restore(owners, felts) }
                return requests
            }
            #expect(try shell("iptables -S INPUT") == "-P INPUT ACCEPT\n\(owners)\n\(felts)\n")
            #expect(try table.rules().map(\.comment) == [nil, "felt"])
        }
    }

    @Test func `a ruleset that keeps changing is left alone after a few attempts`() throws {
        try inPrivateNamespace {
            restore(felts)
            let error = #expect(throws: NetlinkError.self) {
                try table.change { () throws(NetlinkError) in
                    defer { restore(felts) }
                    return try table.replacements(ofRulesCommented: "felt")
                }
            }
            #expect(error?.code == ERESTART)
            let comments = try table.rules().map(\.comment)
            #expect(comments == [nil])
        }
    }
}
