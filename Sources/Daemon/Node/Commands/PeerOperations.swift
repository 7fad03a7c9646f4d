internal import Addressing
package import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger

/// Answers peers' requests about this machine, and asks a peer for doctor's test packets.
package struct PeerOperations: Sendable {
    let view: ClusterView

    private static let maxTestPackets = 64

    package init(view: ClusterView) { self.view = view }

    /// Returns the command that answers a peer. Nil for the requests that gossip or `Routing` answers.
    static func command(answering request: PeerRequest, number: UInt64, of peer: NodeID) -> Decision<Void>.Step? {
        @Sendable func send(_ answer: PeerAnswer) -> Decision<Void> {
            Decision((), effects: [.answer(answer, number: number, to: peer)])
        }
        // The packet comes from the address of a container on this machine, whether or not one runs there.
        func call(_ port: UInt16, isTCP: Bool, of target: IPv4Address) -> Decision<Void>.Step {
            { view in
                guard let source = view.gossip.ledger?.heldClaim?.subnet.testCaller else { return Decision(()) }
                let listener = Listener(address: target, port: port, isTCP: isTCP)
                return Decision(effects: [.sendTestPacket(listener, from: source)]) {
                    send(.count($0.answers.isPacketSent ? 1 : 0))
                }
            }
        }
        switch request {
        case .reportStatus: return { StatusOperations(view: $0).report().then { bytes, _ in send(.status(bytes)) } }
        case .countContainers(let subnet):
            return { view in
                let place = NodeSubnet(node: view.nodeID, subnet: subnet)
                guard case .counted(let count) = view.answers.containers[place] else {
                    throw Question.containers([place])
                }
                return send(.count(UInt32(clamping: count)))
            }
        case .sendPacket(let target): return call(TestTraffic.port, isTCP: false, of: target)
        case .callPort(let port, let isTCP, let target): return call(port, isTCP: isTCP, of: target)
        case .command, .reportPathEnd, .avoidPath, .keptReport, .keepReport, .permitTest: return nil
        }
    }

    package func askForTestPackets(_ request: TestPacketRequest) throws -> Decision<TestPacketInfo> {
        let peer = try view.node(request.node, prefersLive: true)
        let requests = request.addresses.prefix(Self.maxTestPackets).enumerated().compactMap { index, text in
            (try? IPv4Address(parsing: text)).map { target -> PeerRequest in
                switch request.ports?.dropFirst(index).first.flatMap(AllowRule.Service.init(parsing:)) {
                case .tcp(let ports): .callPort(ports.lowerBound, isTCP: true, of: target)
                case .udp(let ports): .callPort(ports.lowerBound, isTCP: false, of: target)
                default: .sendPacket(to: target)
                }
            }
        }
        return Self.ask(peer, requests[...], sent: 0)
    }

    /// Sends one request after the other, until one is not answered.
    private static func ask(_ peer: NodeID, _ requests: ArraySlice<PeerRequest>, sent: Int) -> Decision<TestPacketInfo>
    {
        guard let request = requests.first else { return Decision(TestPacketInfo(sent: sent)) }
        return Decision(effects: [.request(request, to: peer)]) { view in
            guard case .answered(.count(let count)) = view.answers.peerReply else { return ask(peer, [], sent: sent) }
            return ask(peer, requests.dropFirst(), sent: sent + Int(count))
        }
    }
}
