import Addressing
import ControlAPI
import Health
import Problems
import TestSupport
import Testing

@Suite struct DetectorTests {
    private let container = MachineFacts.Container(address: "10.244.1.2", device: "cni0")
    private var facts = MachineFacts(status: FakeCluster(size: 2).status)

    init() {
        facts.ownSubnet = "10.244.1.0/24"
        facts.peerSubnets = ["10.244.2.0/24"]
    }

    /// `guests` only stands for its group, and the unknown problems are those of later releases.
    @Test func `each problem that feltd reports has one detector`() {
        let reported = Problem.all.filter { $0.number != nil && ![.unknown, .unknownWarning, .guests].contains($0) }
        #expect(Detectors.all.map(\.problem.name).sorted() == reported.map(\.name).sorted())
    }

    @Test func `nothing is found in a healthy machine's facts, or in none`() {
        #expect(facts.problems == [])
        #expect(MachineFacts().problems == [])
    }

    @Test mutating func `a setting is reported only if it stops the next start`() {
        facts.status?.settingWarnings = [.init(subject: "--name", message: "is misleading")]
        #expect(facts.problems == [])
        facts.status?.settingWarnings?.append(.fatal(subject: "feltd.json", problem: "is not JSON"))
        #expect(facts.problems == [.settingFatal])
    }

    @Test mutating func `wrong checksums are reported only for UDP, while they rise and probes get lost`() {
        facts.areChecksumErrorsRising = true
        facts.packetCounters = ["Udp:InDatagrams": 1_000, "Udp:InCsumErrors": 10]
        #expect(facts.problems == [])
        var path = PathInfo(.unproven)
        path.cause = .filtered
        facts.status?.paths = PathSummary([.init(node: "shop", path: path)])
        #expect(facts.problems == [.checksumErrors])
        facts.areChecksumErrorsRising = false
        #expect(facts.problems == [])
        facts.areChecksumErrorsRising = true
        facts.packetCounters = ["Tcp:InSegs": 1_000, "Tcp:InCsumErrors": 10]
        #expect(facts.problems == [])
    }

    @Test mutating func `forwarding that is off is reported only once there is a container`() {
        facts.forwards = false
        facts.forwardsIPv6 = false
        facts.unforwardedInterfaces = ["cni0"]
        #expect(Detectors.forwarding.evidence(facts) == [Detectors.allInterfaces])
        #expect(facts.problems == [])
        facts.containers = [container]
        #expect(facts.problems == [.forwarding, .ipv6Forward])
    }

    @Test(arguments: [("10.244.2.0/25", true), ("10.244.2.0/24", false), ("10.244.0.0/16", false)])
    mutating func `of the routes to a peer, only one to a part of its subnet is reported`(
        block: String, isReported: Bool
    ) throws {
        facts.routes = [.init(block: try IPv4Block(parsing: block), device: "eth0", text: block)]
        #expect(Detectors.overlapRoute.evidence(facts) == facts.routes)
        #expect(facts.problems == (isReported ? [.overlapRoute] : []))
    }

    @Test mutating func `a read-only disk is reported before a write fails, and a nearly full one is not`() {
        facts.freeDiskBytes = 4_096
        #expect(Detectors.store.evidence(facts).count == 1)
        #expect(facts.problems == [])
        facts.isDiskReadOnly = true
        #expect(facts.problems == [.store])
    }

    @Test mutating func `a missing dnsmasq is reported only once it should answer`() {
        facts.dnsmasqProblem = "dnsmasq is not installed"
        #expect(facts.problems == [])
        facts.unansweredName = "felt.internal"
        #expect(facts.problems == [.namesNoDnsmasq])
    }

    @Test mutating func `a container of a closed network may be cut off`() {
        facts.containers = [container]
        facts.misledContainers = [container]
        #expect(facts.problems == [.hiddenSubnet])
        facts.unroutedContainers = [container]
        #expect(facts.problems == [.containersCut])
        facts.unforwardedInterfaces = ["cni0"]
        facts.closedNetworks = ["10.244.1.0/28"]
        #expect(facts.problems == [])
    }

    @Test mutating func `a machine that names only itself in its --join is not alone`() throws {
        facts.status?.peers = StatusInfo.Peers()
        facts.status?.seeds = [try HostPort(parsing: "192.0.2.1:8473")]
        facts.ownAddresses = ["192.0.2.1"]
        #expect(facts.problems == [])
        facts.ownAddresses = ["192.0.2.2"]
        #expect(facts.problems == [.seedsSilent])
    }
}
