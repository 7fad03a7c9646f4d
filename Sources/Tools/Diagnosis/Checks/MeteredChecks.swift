internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// Why a machine with --metered costs more than it should.
enum MeteredChecks {
    static func contact(_ facts: Facts) -> Finding? {
        guard let uplink = facts.status?.uplink, let obstacle = facts.evidence(of: Detectors.notSparing).first
        else { return nil }
        let fix: Fix =
            switch obstacle {
            case .noWireGuard: .run("\(.up) --backend wireguard", note: "on all machines, with Linux 5.6 or later")
            case .wireGuardPort:
                .byHand(
                    """
                    remove wireguard-port from this machine's settings, and restart feltd; since Linux 7.1, an \
                    unprivileged container always needs a separate port
                    """)
            default:
                .byHand(
                    """
                    let UDP port \(facts.gossipPort ?? 8_473) reach a machine without --metered and --no-relay. \
                    Behind a port forward, run there: \(facts.upOnAll) --public-ip ADDRESS
                    """)
            }
        return Finding(
            .notSparing, subject: "--metered", what: "--metered has no effect: \(obstacle.words)",
            why: "This machine keeps all its paths up, like any other.\(cost(uplink))", fix: fix)
    }

    static func peers(_ facts: Facts) -> Finding? {
        guard let uplink = facts.status?.uplink, let names = uplink.peersWithoutWireGuard else { return nil }
        return Finding(
            .meteredPeerBusy, subject: names.first,
            what: "paths cannot be idle without WireGuard on gossip's port, which these lack: \(names.listed(8))",
            why:
                "Each of them costs this metered machine 1 to 30 MB a day, the most in a small cluster.\(cost(uplink))",
            fix: .byHand("start feltd there with --backend wireguard, and without --wireguard-port"))
    }

    private static func cost(_ uplink: UplinkInfo) -> String {
        uplink.usage.map { " feltd now uses \($0.words) of its uplink." } ?? ""
    }
}
