internal import Glibc
import Testing

extension FormerReleaseTests {
    @Test(arguments: [0, 1]) func `a relayed command waits for the disk if either machine is upgraded`(old: Int)
        async throws
    {
        let lab = try Lab(nodes: 2)
        let (target, sender) = (lab.nodes[0], lab.nodes[1])
        try target.injectDiskFaults()
        lab.nodes[old].program = try Binaries.former("feltd")
        try await lab.startCluster()
        let subnet = try lab.freeSubnet()
        try target.expectNoSuccessWhileDiskHangs(["reserve", "n1", subnet], on: sender)
        try sender.leasectl.must("reserve", "n1", subnet, "--wait")
    }

    @Test func `each version reads the other's events`() async throws {
        let lab = try Lab(nodes: 1)
        let node = lab.nodes[0]
        let former = try Binaries.former("feltd")
        var subnets: [String] = []
        for program in [former, nil, former, nil] {
            node.program = program
            try await node.bringUp()
            let events = try node.leasectl.must("events").output
            for subnet in subnets { #expect(events.contains(subnet)) }
            try node.leasectl.must("move", "--wait")
            subnets.append(try #require(try node.leasectl.status().lease))
            try node.stop()
        }
    }
}
