internal import ControlAPI
internal import TestNeeds
import Testing

extension Integration {
    @Suite(.serialized) struct ImageLineTests {
        @Test func `a card waits until it is approved, and a strict status notices when it is off`() async throws {
            let lab = try Lab(nodes: 2)
            try await lab.startCluster()
            try await lab.enableRoster()
            let admin = lab.nodes[0].leasectl
            #expect(try admin.run("invite", "--needs-approval", "--uses", "2").status == .exited(64))
            let line = try admin.changeRoster("invite", "--needs-approval", "--group", "shops", "--wait").token
            let card = try lab.addNode(token: line)
            try card.start()
            try await waitUntil("the card waits", card.leasectl.run("status")) { $0.output.contains("node approve") }
            try await waitUntil("the admin lists it", admin.must("access")) { $0.output.contains("needs-approval") }
            #expect(try admin.must("list", "-o", "name").lines.count == 2)

            try admin.must("node", "approve", card.leasectl.status().nodeID)
            try await waitUntil("all is well", admin.run("status", "--all", "--strict")) {
                $0.succeeded && $0.output.contains(card.name)
            }
            try card.stop()
            try await waitUntil("it is missed", admin.run("status", "--all", "--strict")) { $0.status == .exited(5) }
            #expect(try admin.run("status", "--all").succeeded)
        }
    }
}
