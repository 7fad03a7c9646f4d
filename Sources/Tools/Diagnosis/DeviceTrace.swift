internal import Addressing
internal import ControlAPI
internal import Glibc
internal import Inspection
internal import POSIX

/// Has peers and a container of this machine call the devices' ports, while the kernel traces the calls and their answers.
struct DeviceTrace {
    struct Outcome {
        /// The rule that blocks each device, by the device's name.
        var obstacles: [String: DeviceTest.Obstacle] = [:]
        /// The devices for which no peer's packet got as far as the translation.
        var unreached: [String] = []
    }

    let subnet: IPv4Block
    /// The local container that sends test packets. Nil if no container runs here.
    let container: Container?
    /// The nodeIDs of the peers. They take turns, since the allow rules may admit only some of them.
    let peers: [NodeIdentifier]
    /// The `answerDelay` of the slowest.
    let delay: Duration
    /// Asks a peer for packets. Returns false if it has sent none.
    let request: (TestPacketRequest) -> Bool

    /// Bounds the trace, which has some KiB for each call.
    private static let maxCalls = 128
    private static let maxCallsOfDevice = 24
    private static let limit = Duration.seconds(15)
    /// The time that the devices get to answer after each round.
    private static let pause = Duration.milliseconds(500)

    func run(_ devices: [DeviceInfo]) throws -> Outcome {
        let rules = (try? ChildProcess.run(["nft", "--terse", "list", "ruleset"], limit: .seconds(5)))?.output ?? ""
        let named = DeviceTest.calls(namedIn: Self.withoutOwnTables(rules))
        let share = min(Self.maxCallsOfDevice, max(1, Self.maxCalls / max(1, devices.count)))
        let tests = devices.compactMap { DeviceTest($0, named: named, limit: share) }
        let trace = try FirewallTrace.tracing(tests.flatMap(\.conditions)) { signals, monitor in
            func read(for time: Duration) throws {
                if monitor.wait(until: .now + time) { throw DoctorFailure("nft monitor ended: \(monitor.errorText)") }
            }
            let deadline = ContinuousClock.now + Self.limit + delay * 3
            var trace: [TracedPacket] = []
            // A packet may be lost, so there are at least three rounds while any is missing.
            for round in 0..<max(3, peers.count) {
                var peer = peers.isEmpty ? nil : peers[round % peers.count]
                let open = tests.filter { round == 0 || !isComplete($0, in: trace) }
                guard !open.isEmpty, !signals.isPending else { break }
                for test in open where .now < deadline {
                    send(test)
                    if let asked = peer, !ask(asked, for: test) { peer = nil }
                    try read(for: .milliseconds(10))
                }
                try read(for: Self.pause + (round == 0 ? .zero : delay))
                trace = TracedPacket.all(in: monitor.text)
            }
            return trace
        }
        var outcome = Outcome()
        for test in tests {
            outcome.obstacles[test.name] = test.obstacle(in: trace).map { obstacle in
                var obstacle = obstacle
                obstacle.drop = FirewallTrace.located([obstacle.drop]).first ?? obstacle.drop
                return obstacle
            }
            let ports = test.calls.filter { $0 != .echo }
            if !ports.isEmpty, !ports.contains(where: { isFromPeer(test.requests(of: $0, in: trace)) }) {
                outcome.unreached.append(test.name)
            }
        }
        return outcome
    }

    private static func withoutOwnTables(_ rules: String) -> String {
        let tables = rules.split(separator: "\n}\n")
        return tables.filter { !$0.prefix { $0 != "{" }.contains(" felt") }.joined(separator: "\n")
    }

    private func isComplete(_ test: DeviceTest, in trace: [TracedPacket]) -> Bool {
        test.calls.allSatisfy { call in
            let requests = test.requests(of: call, in: trace)
            return call == .echo || peers.isEmpty ? container == nil || !requests.isEmpty : isFromPeer(requests)
        }
    }

    /// A container's packet gets a source outside the subnet too, when it is masqueraded.
    private func isFromPeer(_ requests: [TracedPacket]) -> Bool {
        let ownPorts = Set(requests.filter { subnet.contains($0.source) }.map(\.sourcePort))
        return requests.contains { !ownPorts.contains($0.sourcePort) }
    }

    /// feltd cannot send an echo.
    private func ask(_ peer: NodeIdentifier, for test: DeviceTest) -> Bool {
        let ports = test.calls.filter { $0 != .echo }.map(\.description)
        var packets = TestPacketRequest(node: "\(peer)", addresses: ports.map { _ in "\(test.address)" })
        packets.ports = ports
        return ports.isEmpty || request(packets)
    }

    private func send(_ test: DeviceTest) {
        _ = container?.enter { _ -> Void? in
            for call in test.calls where call != .echo {
                TestPacket.call(call.port, isTCP: call.transport == .tcp, of: test.address)
            }
            if test.calls.contains(.echo) { _ = EchoProbe.run(to: .v4(test.address), limit: 0) }
            return nil
        }
    }
}
