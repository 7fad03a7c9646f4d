import LeaseLedger
import Testing

@testable import Paths

@Suite struct PathChecksTests {
    private let peer = NodeID.node(2)
    private let rival = Path.direct(.router(9))
    private var peers: PeerPaths
    private var checks = PathChecks()
    private var random = SplitMix64(seed: 1)

    init() throws {
        peers = try PeerPaths(of: .site(1), .server(2))
        peers.reach(peer, on: .direct(.open(2)))
    }

    /// Takes the next steps. Each is described by its time in milliseconds, and by what it does.
    private mutating func play(steps: Int = 10) -> [String] {
        var played: [String] = []
        while played.count < steps, let now = checks.nextDeadline {
            let time = Int((now - start).inMilliseconds)
            switch checks.step(for: peer, among: peers, now, using: &random) {
            case .ping(_, _, nil): played.append("\(time) ping")
            case .ping: played.append("\(time) ping and probe")
            case .failed: played.append("\(time) failed")
            }
        }
        return played
    }

    @Test mutating func `an unanswered ping of the failure detector is followed by four more, and a failure`() {
        checks.notePing(7, to: peer, among: peers, start)
        #expect(play() == ["600 ping", "800 ping", "1000 ping", "1200 ping", "1800 failed"])
    }

    @Test mutating func `a lost path gets no pings beside the failure detector's`() {
        peers.markLost(peer)
        checks.notePing(7, to: peer, among: peers, start)
        #expect(play() == ["600 failed"])
    }

    @Test mutating func `an idle path is not checked`() throws {
        try peers.becomeMetered(contact: .node(3))
        checks.notePing(7, to: peer, among: peers, start)
        checks.begin(peer, isAwake: true, among: peers, at: start)
        #expect(checks.nextDeadline == nil)
    }

    @Test mutating func `missed packets bring a waiting check forward, but do not restart a running one`() {
        checks.notePing(7, to: peer, among: peers, start)
        checks.begin(peer, isAwake: true, among: peers, at: start + .milliseconds(50))
        #expect(play(steps: 1) == ["50 ping"])
        checks.begin(peer, isAwake: true, among: peers, at: start + .milliseconds(60))
        #expect(play() == ["250 ping", "450 ping", "650 ping", "1250 failed"])
    }

    @Test mutating func `a rival is probed beside the second ping, and only then is the check failing`() {
        let isRivalDue = checks.begin(peer, against: rival, among: peers, start)
        #expect(!isRivalDue)
        #expect(play(steps: 1) == ["0 ping"])
        #expect(!checks.isFailing(peer, among: peers, start + .milliseconds(199)))
        #expect(play(steps: 1) == ["200 ping and probe"])
        #expect(checks.isFailing(peer, among: peers, start + .milliseconds(200)))
    }

    @Test mutating func `a rival that appears after the second ping is probed at once, and a second rival never`() {
        checks.begin(peer, among: peers, at: start)
        _ = play(steps: 2)
        let isFirstDue = checks.begin(peer, against: rival, among: peers, start + .milliseconds(210))
        let isSecondDue = checks.begin(peer, against: .direct(.router(8)), among: peers, start + .milliseconds(220))
        #expect(isFirstDue)
        #expect(!isSecondDue)
        #expect(checks.rival(of: peer) == rival)
    }

    @Test mutating func `a pause of the process does not count against the path`() {
        checks.begin(peer, among: peers, at: start)
        _ = play(steps: 2)
        checks.delayAll(by: .seconds(10))
        #expect(!checks.isFailing(peer, among: peers, start + .seconds(10)))
        #expect(play() == ["10400 ping", "10600 ping", "11200 failed"])
    }

    @Test mutating func `a late answer counts once, and only from the peer that was pinged`() {
        checks.notePing(7, to: peer, among: peers, start)
        _ = play()
        let late = start + .seconds(3)
        let answers = [.node(3), peer, peer].map { checks.takePing(7, answeredBy: $0, late)?.path }
        #expect(answers == [nil, .direct(.open(2)), nil])
    }

    @Test mutating func `a review takes the live peers in the order of their IDs, at most once a second`() throws {
        var peers = try PeerPaths(of: .site(1), .site(5), .site(3), .server(4), .server(2))
        peers.setLiveness(of: .node(4), isLive: false)
        checks.planReview(of: peers, start)
        #expect(checks.takeReview(of: peers, start) == [.node(2), .node(3), .node(5)])
        checks.planReview(of: peers, start + .milliseconds(10))
        #expect(checks.takeReview(of: peers, start + .milliseconds(10)) == [])
        #expect(checks.nextDeadline == start + .seconds(1))
    }
}
