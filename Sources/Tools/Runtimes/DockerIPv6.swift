internal import Formats
internal import POSIX

/// Predicts whether Docker refuses a network with IPv6.
///
/// With its nftables backend, Docker creates a network with IPv6 only on a machine whose forwarding is 1, unless its
/// option ip-forward is off (checkIPv6Forwarding in its bridge driver). Felt sets 2 on a machine that is no router.
enum DockerIPv6 {
    static let advice = """
        with nftables, Docker wants net.ipv6.conf.all.forwarding=1, which would make this machine a router; set \
        "ip-forward": false in its daemon.json instead, restart Docker, and run this again
        """

    /// Whether a Docker with that backend would refuse.
    static func lacksForwarding(daemonFile: String) -> Bool {
        let settings = try? JSONValue(parsing: InputFile.utf8(Files.read(daemonFile)), repeatedKeys: .keepLast)
        if settings?["ip-forward"] == .bool(false) || DockerCommandLine()["--ip-forward"] == "false" { return false }
        return ["all", "default"].contains { !isOn("\($0)/forwarding") }
    }

    /// The settings on which a refusal may depend. Another attempt is worthwhile once this text changes.
    static func conditions(version: String, daemonFile: String) -> String {
        let forwards = !lacksForwarding(daemonFile: daemonFile)
        return "version \(version) forwarding \(forwards) enabled \(!isOn("default/disable_ipv6"))"
    }

    private static func isOn(_ setting: String) -> Bool {
        (try? Files.read("/proc/sys/net/ipv6/conf/\(setting)"))?.first == UInt8(ascii: "1")
    }
}
