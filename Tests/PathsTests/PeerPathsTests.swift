import Addressing
import LeaseLedger
import Testing

@testable import Paths

@Suite struct PeerPathsTests {
    private let peer = NodeID.node(2)

    @Test func `a relayed proof replaces the path, and keeps the last direct endpoint`() throws {
        var peers = try PeerPaths(of: .site(1), .site(2), .server(3))
        peers.reach(peer, on: .direct(.router(2)))
        peers.reach(peer, on: .relayed(by: .node(3)))
        let status = try #require(peers.status(of: peer, at: start))
        #expect(status.path == .relayed(by: .node(3)))
        #expect(status.evidence == .proven(at: start))
        #expect(status.lastDirect == .router(2))
        #expect(peers.destination(of: peer) == Destination(.open(3), Forwarding(relay: .node(3), target: peer)))
    }

    @Test func `an answer to a question from before a stall proves the path, but measures nothing`() throws {
        var peers = try PeerPaths(of: .server(1), .server(2))
        peers.noteStall(at: start + .seconds(5))
        let isMeasured = peers.prove(.direct(.open(2)), to: peer, sentAt: start, start + .seconds(5))
        #expect(!isMeasured)
        #expect(peers.works(peer))
        #expect(peers.roundTrip(to: peer).smoothed == nil)
    }

    @Test func `a lost path stays in use`() throws {
        var peers = try PeerPaths(of: .site(1), .site(2))
        peers.reach(peer, on: .direct(.router(2)))
        peers.markLost(peer)
        #expect(peers[peer]?.evidence == .lost)
        #expect(peers.destination(of: peer) == Destination(.router(2)))
    }

    @Test func `a failed path counts as lost again only once its peer is down`() throws {
        var peers = try PeerPaths(of: .server(1), .server(2))
        peers.markFailed(peer)
        peers.markLost(peer)
        #expect(peers[peer]?.evidence == .failed)
        peers.setLiveness(of: peer, isLive: false)
        peers.markLost(peer)
        #expect(peers[peer]?.evidence == .lost)
    }

    @Test func `a record that withdraws the address in use resets the path`() throws {
        var peers = try PeerPaths(of: .server(1), .server(2))
        peers.reach(peer, on: .direct(.open(2)))
        var moved = NodeRecord.server(2)
        moved.endpoint = .open(9)
        let isWithdrawn = peers.update(moved)
        #expect(isWithdrawn)
        #expect(peers[peer]?.path == .direct(.open(9)))
        #expect(peers[peer]?.evidence == .lost)
        #expect(peers[peer]?.lastDirect == nil)
    }

    @Test func `a new address in the peer's LAN leaves the path to its router alone`() throws {
        var peers = try PeerPaths(of: .server(1), .site(2))
        peers.reach(peer, on: .direct(.router(2)))
        var moved = NodeRecord.site(2)
        moved.endpoint = .lan(9)
        let isWithdrawn = peers.update(moved)
        #expect(!isWithdrawn)
        #expect(peers[peer]?.path == .direct(.router(2)))
        #expect(peers.works(peer))
    }

    @Test func `a proof expires in the status, unless the path is quiet`() throws {
        var peers = try PeerPaths(of: .site(1), .server(2))
        peers.reach(peer, on: .direct(.open(2)))
        let later = start + .seconds(60)
        #expect(peers.status(of: peer, at: later)?.evidence == .untested)
        let count = peers.minorChanges
        peers.setActivity(.quiet, of: peer)
        #expect(peers.status(of: peer, at: later)?.evidence == .proven(at: start))
        #expect(peers.peersWithMinorChanges(since: count) == [peer])
    }

    @Test func `another port for another peer is no change of the router, but for the same peer it is`() throws {
        var peers = try PeerPaths(of: .site(1), .server(2), .server(3))
        func seen(atPort port: UInt16, by node: NodeID) -> Bool {
            peers.noteSeen(at: Endpoint(address: Endpoint.router(1).address, port: port), by: node)
        }
        #expect(seen(atPort: 20_000, by: peer))
        #expect(!seen(atPort: 20_001, by: .node(3)))
        #expect(seen(atPort: 20_002, by: peer))
    }

    @Test func `a report yields each usable endpoint once`() throws {
        var peers = try PeerPaths(of: .site(1), .site(2))
        let inOverlay = Endpoint(address: try AnyIPAddress(parsing: "10.244.7.1"), port: 8473)
        let first = peers.noteReported([.router(2), inOverlay, .lan(1)], of: peer)
        let second = peers.noteReported([.router(2), .router(9)], of: peer)
        #expect(first == [.router(2)])
        #expect(second == [.router(9)])
    }

    @Test func `a datagram from another source is tested once, and datagrams on a working path never`() throws {
        var peers = try PeerPaths(of: .server(1), .server(2))
        peers.reach(peer, on: .direct(.open(2)))
        #expect(peers.noteDatagram(of: peer, on: .direct(.open(2)), start) == .ignore)
        #expect(peers.noteDatagram(of: peer, on: .direct(.open(9)), start) == .compare)
        #expect(peers.noteDatagram(of: peer, on: .direct(.open(9)), start + .seconds(1)) == .ignore)
    }

    @Test func `the sources of a lost peer are tested at most four times a second`() throws {
        var peers = try PeerPaths(of: .server(1), .server(2))
        peers.markLost(peer)
        #expect(peers.noteDatagram(of: peer, on: .direct(.open(9)), start) == .probe)
        #expect(peers.noteDatagram(of: peer, on: .direct(.open(8)), start + .milliseconds(249)) == .ignore)
        #expect(peers.noteDatagram(of: peer, on: .direct(.open(2)), start + .milliseconds(250)) == .check)
    }

    @Test func `an idle path leads through the contact, and leaves it when the metering ends`() throws {
        var peers = try PeerPaths(of: .site(1), .site(2), .server(3))
        peers.reach(peer, on: .direct(.router(2)))
        let unmetered = try #require(peers[peer])
        try peers.becomeMetered(contact: .node(3))
        _ = peers.resetMeteredPath(of: peer, after: unmetered)
        let idle = try #require(peers[peer])
        #expect(idle.path == .relayed(by: .node(3)))
        #expect(idle.evidence == .untested)

        peers.setOwnRecord(.site(1), overlay: try IPv4Block(parsing: "10.244.0.0/16"))
        _ = peers.updateMetering(of: peer)
        _ = peers.resetMeteredPath(of: peer, after: idle)
        #expect(peers[peer]?.path == .direct(.router(2)))
        #expect(peers[peer]?.evidence == .lost)
    }
}
