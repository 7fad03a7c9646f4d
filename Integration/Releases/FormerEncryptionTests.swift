internal import TestNeeds
import Testing

/// Machines of 0.5.1, which encrypts only when it is asked to, beside machines that encrypt by default.
@Suite(.serialized, .timeLimit(.minutes(15)), LabScope(), .needs(.formerRelease, .wireGuard))
struct FormerEncryptionTests {
    private func upgrade(_ node: Node) async throws {
        node.program = nil
        try await node.restart()
    }

    @Test func `newcomers of the former release join as with auto, pass the encryption on, and cause a warning`()
        async throws
    {
        let lab = try Lab(nodes: 4)
        let (first, old, older, last) = (lab.nodes[0], lab.nodes[1], lab.nodes[2], lab.nodes[3])
        for node in [old, older] { node.program = try Binaries.former("feltd") }
        try await first.setUp()
        try await old.setUp(joining: first)
        try await lab.expectEncrypted(from: old, to: first)
        #expect(try first.machines(reporting: "unencrypted") == [])

        try await first.waitStored()
        try first.stop()
        for node in [older, last] { try await node.setUp(joining: old) }
        #expect(try last.tunnels() == ["flannel-wg"])
        try await lab.expectEncrypted(from: old, to: last)
        try await first.bringUp()
        try await lab.waitReadable(from: old, to: older)
        try await waitUntil("status warns", first.machines(reporting: "unencrypted")) { $0 == ["n2", "n3"] }

        try await upgrade(old)
        try await lab.waitReadable(from: old, to: older)
        try await waitUntil("the upgraded machine warns", old.codes()) { $0.contains("unencrypted") }
        old.options.extra = ["--require-encryption"]
        try await old.restart()
        try await waitRouted(old, older, over: "flannel-wg")
        try await lab.expectEncrypted(from: older, to: old)
        try await waitUntil("the warning ends", first.machines(reporting: "unencrypted")) { $0 == [] }
    }

    @Test(arguments: [nil, Backend.vxlan])
    func `an upgrade encrypts a public VXLAN cluster under an open connection, unless its machines name VXLAN`(
        backend: Backend?
    ) async throws {
        let lab = try Lab.onInternet(nodes: 2)
        let (one, other) = (lab.nodes[0], lab.nodes[1])
        for node in lab.nodes {
            node.program = try Binaries.former("feltd")
            try await node.setUp(joining: node === one ? nil : one, backend)
            // Otherwise a virtual link carries many segments as one packet.
            try node.pods[0].namespace.ip("link set eth0 gso_max_segs 1")
        }
        try await lab.waitExposed(from: other, to: one)
        let before = try lab.nodes.map { try $0.subnetEnv() }
        let inside = try PacketTap(in: other.pods[0].namespace)
        let talk = try await Conversation(
            from: one.pods[0].namespace, to: other.pods[0], port: 7_000, folder: lab.folder)
        try await talk.flow()
        #expect(inside.take().map(\.bytes.count).max() == 1_450)
        for node in lab.nodes {
            try await upgrade(node)
            try await talk.flow()
        }
        try await waitRouted(one, other, over: backend == nil ? "flannel-wg" : "flannel.1")
        try await talk.flow()
        #expect(try lab.nodes.map { try $0.subnetEnv() } == before)
        if backend == nil {
            try await lab.expectUnreadable(from: other, to: one)
        } else {
            try await lab.waitExposed(from: other, to: one)
        }
    }

    @Test func `a machine that began alone does not mark a VXLAN cluster of the former release`() async throws {
        let lab = try Lab(nodes: 4)
        let (old, older, lone, newcomer) = (lab.nodes[0], lab.nodes[1], lab.nodes[2], lab.nodes[3])
        for node in lab.nodes { node.options = DaemonOptions(backend: nil, join: [old.address], keyFile: lab.keyFile) }
        for node in [old, older] { node.program = try Binaries.former("feltd") }
        lone.options.extra = ["--join-timeout", "1"]
        try lab.partition([old, older, newcomer], [lone])
        try await [old, older, lone].bringUp()
        #expect(try lone.tunnels() == ["flannel-wg"])
        try lab.heal()
        try await waitRouted(old, lone, over: "flannel.1")
        try lone.stop()
        try await upgrade(older)
        try await newcomer.bringUp()
        for node in [older, newcomer] { #expect(try node.tunnels() == ["flannel.1"], "\(node.name)") }
    }

    @Test func `a member that goes back encrypts as with auto, and its decision returns with the upgrade`() async throws
    {
        let lab = try Lab(nodes: 2)
        let (first, second) = (lab.nodes[0], lab.nodes[1])
        try await first.setUp()
        try await second.setUp(joining: first)
        second.program = try Binaries.former("feltd")
        try await second.restart()
        try await lab.expectEncrypted(from: second, to: first)
        try await first.restart(naming: .auto)
        try await lab.waitReadable(from: second, to: first)
        try await upgrade(second)
        try await waitRouted(first, second, over: "flannel-wg")
        try await lab.expectEncrypted(from: first, to: second)
    }

    @Test func `an observer of a WireGuard cluster keeps running after its upgrade, and its status fails`() async throws
    {
        let lab = try Lab(nodes: 2)
        let (member, observer) = (lab.nodes[0], lab.nodes[1])
        try await member.setUp(.wireGuard)
        observer.program = try Binaries.former("feltd")
        try observer.configure(joining: member, flags: ["--observer"])
        try await observer.bringUp()
        try await upgrade(observer)
        try await waitUntil("status fails", observer.codes()) { $0.contains("no-path") }
        #expect(try observer.leasectl.run("status").status == .exited(5))
    }
}
