import ControlAPI
import Inspection
import Testing

@Suite struct AnswerDelayTests {
    private func member(_ name: String, _ roundTrip: Double?, _ liveness: Liveness = .alive) -> MemberInfo {
        MemberInfo(
            node: name, nodeID: .init(rawValue: name), address: nil, liveness: liveness, incarnation: 1,
            rttMilliseconds: roundTrip, version: "1")
    }

    @Test func `a member gets two of its own round trips, up to the supported limit`() {
        let members = [
            member("near", nil), member("far", 700), member("stuck", 1e30), member("off", 700, .unreachable),
        ]
        #expect(members.answerDelay(of: .init(rawValue: "near")) == .zero)
        #expect(members.answerDelay(of: .init(rawValue: "far")) == .milliseconds(1_400))
        #expect(members.answerDelay(of: .init(rawValue: "stuck")) == .seconds(6))
        #expect(members.answerDelay(of: .init(rawValue: "off")) == .zero)
        #expect(members.answerDelay == .seconds(6))
    }
}
