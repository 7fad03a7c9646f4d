internal import Formats

/// feltd's own traffic on this machine's uplink, and how --metered limits it.
package struct UplinkInfo: Codable, Hashable, Sendable {
    /// Gossip, keepalives and probes beyond the LAN, in both directions and with IP headers.
    package struct Usage: Codable, Hashable, Sendable {
        package var bytesPerDay: UInt64
        /// The time over which that is the average: the last day, or less after a start.
        package var measuredSeconds: Int

        package init(bytesPerDay: UInt64, measuredSeconds: Int) {
            self.bytesPerDay = bytesPerDay
            self.measuredSeconds = measuredSeconds
        }

        /// Such as "0.4 MB a day".
        package var words: String {
            let megabytes = Double(bytesPerDay) / 1e6
            return "\(megabytes.decimal(megabytes < 10 ? 1 : 0)) MB a day"
        }
    }

    /// Why a metered machine has no contact, and so works like any other.
    package struct Obstacle: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        package static let noWireGuard = Obstacle(rawValue: "no-wireguard")
        package static let wireGuardPort = Obstacle(rawValue: "wireguard-port")
        package static let noCandidate = Obstacle(rawValue: "no-candidate")
        package static let noAnswer = Obstacle(rawValue: "no-answer")

        package var words: String {
            switch self {
            case .noWireGuard: "this machine does not use WireGuard"
            case .wireGuardPort: "on a separate port, as with --wireguard-port, WireGuard needs keepalives of its own"
            case .noCandidate: "no member beyond this LAN can be its contact"
            default: "no member that can be its contact answers"
            }
        }
    }

    /// Why a metered machine uses more than its budget.
    package struct Excess: Codable, Hashable, Sendable {
        package struct Cause: OpenName {
            package let rawValue: String
            package init(rawValue: String) { self.rawValue = rawValue }

            package static let noWireGuard = Cause(rawValue: "no-wireguard")
            package static let reconnection = Cause(rawValue: "reconnection")
            package static let paths = Cause(rawValue: "paths")
            package static let updates = Cause(rawValue: "updates")
            package static let requests = Cause(rawValue: "requests")
        }

        package var cause: Cause
        /// The machines that have a part in it, by name, as far as they are known.
        package var machines: [String]

        package init(_ cause: Cause, machines: [String] = []) {
            self.cause = cause
            self.machines = machines
        }

        /// Such as "over its budget of 1 MB a day, mostly for …".
        package var words: String {
            let reason =
                switch cause {
                case .noWireGuard: "paths that cannot be idle without WireGuard on gossip's port"
                case .reconnection: "pings and reconnection, as on a link that loses packets"
                case .paths: "finding, testing and keeping up its paths"
                case .updates: "changes of the cluster's machines, names, keys and rules"
                case .requests: "operators' commands and reports of new problems"
                default: cause.rawValue
                }
            let names = machines.isEmpty ? "" : " (\(machines.listed(3)))"
            return "over its budget of 1 MB a day, mostly for \(reason)\(names)"
        }
    }

    /// The measured traffic. Nil in the first two minutes.
    package var usage: Usage?
    package var metered = false
    /// The name of the member through which a metered machine is reached.
    package var contact: String?
    /// Whether the contact answers. Nil without a contact.
    package var contactAnswers: Bool?
    package var obstacle: Obstacle?
    /// The live peers beyond the LAN that keep their paths to this metered machine up, because they lack WireGuard on
    /// gossip's port. Nil if there are none.
    package var peersWithoutWireGuard: [String]?
    /// Why the machine exceeds its budget. Nil within the budget, and without a contact.
    package var excess: Excess?

    package init(usage: Usage?) { self.usage = usage }
}
