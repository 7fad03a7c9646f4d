internal import Agent
internal import Glibc
internal import Keys
import Testing

extension Integration {
    @Suite(.serialized) struct DoctorVersionTests {
        @Test func `a peer with another gossip version is named until it is upgraded, and no firewall is blamed`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, peer) = (lab.nodes[0], lab.nodes[1])
            try peer.stop(SIGKILL)
            // Like such a release, the peer keeps its port open and answers nothing.
            let listener = try BackgroundProcess(
                peer.namespace.inside(["socat", "-u", "UDP-RECV:8473", "/dev/null"]), log: "\(peer.folder)/listener")
            try await waitUntil("the silence looks like a firewall", node.doctor()) {
                $0.finding("gossip-blocked") != nil
            }
            let sealer = DatagramSealer(ring: try KeyFile(path: lab.keyFile).read())
            let sender = try DatagramSender(in: peer.namespace, to: node.address, as: peer.address)
            for version: UInt8 in [9, 1] {
                sender.send(sealer.seal([UInt8](repeating: version, count: 50)))
                try await waitUntil("doctor names version \(version)", node.doctor()) { report in
                    guard let finding = report.finding("gossip-version") else { return false }
                    let upgradesPeer = finding.fix.hasPrefix("ssh \(peer.address) ")
                    return finding.subject == "n2" && finding.what.contains("version \(version)")
                        && upgradesPeer == (version == 1) && report.finding("gossip-blocked") == nil
                }
            }
            try await lab.administrator.fix("gossip-version") { _, _ in
                #expect(lab.administrator.calls == ["apt-get install ./felt_*.deb"])
                try listener.stop()
                try await peer.bringUp()
            }
        }
    }
}
