import Addressing
import Glibc
import Netlink
import NetworkTestSupport
import TestNeeds
import Testing

@testable import Dataplane

/// Two devices in one namespace, which reach each other at any address of the loopback interface.
@Suite(.needs(.namespaces, .wireGuard)) struct WireGuardPeersTests {
    private final class Bench {
        private var peers = WireGuardPeers()
        private let index: Int32
        private var key: [UInt8] = []

        /// The near device has a session with the far one, at 127.0.0.1.
        init() throws {
            _ = try shell(
                """
                ip link set lo up && ip link add near up type wireguard && ip link add far up type wireguard &&
                wg genkey | wg set near private-key /dev/stdin listen-port 1001 &&
                wg genkey | wg set far private-key /dev/stdin listen-port 1002 &&
                wg set far peer $(wg show near public-key) &&
                wg set near peer $(wg show far public-key) endpoint 127.0.0.1:1002 persistent-keepalive 600
                """)
            index = Int32(if_nametoindex("near"))
            for _ in 0..<200 where peers.device.peers.first?.hasSession != true {
                usleep(50_000)
                try peers.read(index)
            }
            key = try #require(peers.device.peers.first { $0.hasSession }).publicKey
        }

        func host() throws -> String? {
            try peers.read(index)
            return peers.device.peers.first?.endpoint?.address.description
        }

        /// - Parameter host: nil for an update that does not concern the peer.
        @discardableResult
        func update(to host: String? = nil, isSteady: Bool = true) throws -> ReconcileReport {
            let wanted = try host.map { [WireGuardPeer(publicKey: key, endpoint: try endpoint($0), subnets: [])] }
            var report = ReconcileReport()
            try peers.read(index)
            try peers.put(wanted ?? [], proven: [key], steady: isSteady ? [key] : [], on: index, report: &report)
            return report
        }

        /// Changes the endpoint as a packet from `host` does.
        func roam(to host: String) throws {
            var socket = try WireGuardSocket()
            let peer = WireGuardPeer(publicKey: key, endpoint: nil, subnets: [])
            try socket.put(peer, over: peer, endpoint: try endpoint(host), on: index)
        }

        private func endpoint(_ host: String) throws -> Endpoint { Endpoint(address: try address(host), port: 1_002) }
    }

    @Test func `a peer that a late packet draws back is moved again, but only soon after its move`() throws {
        try inPrivateNamespace {
            let bench = try Bench()
            #expect(try bench.update(to: "127.0.0.2").hasMovedEndpoints)
            #expect(try bench.update(to: "127.0.0.2").isWatchingEndpoints)
            try bench.roam(to: "127.0.0.1")
            try bench.update()
            #expect(try bench.host() == "127.0.0.2")

            sleep(4)
            try bench.roam(to: "127.0.0.3")
            #expect(try !bench.update().isWatchingEndpoints)
            #expect(try bench.host() == "127.0.0.3")

            // An audit moves it once more, and begins no watch.
            let audit = try bench.update(to: "127.0.0.2")
            #expect(audit.hasMovedEndpoints && !audit.isWatchingEndpoints)
            #expect(try bench.update(to: "127.0.0.4").isWatchingEndpoints)
        }
    }

    @Test func `a peer may roam as soon as its new path is not steady`() throws {
        try inPrivateNamespace {
            let bench = try Bench()
            try bench.update(to: "127.0.0.2")
            #expect(try !bench.update(to: "127.0.0.2", isSteady: false).isWatchingEndpoints)
            try bench.roam(to: "127.0.0.3")
            try bench.update()
            #expect(try bench.host() == "127.0.0.3")
        }
    }
}
