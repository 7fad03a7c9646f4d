package import Addressing
internal import Formats
internal import Problems

/// Something that happened to a lease, a member or this node.
package struct EventInfo: Codable, Hashable, Sendable {
    package struct Party: Codable, Hashable, Sendable {
        package var node: String
        package var nodeID: NodeIdentifier

        package init(node: String, nodeID: NodeIdentifier) {
            self.node = node
            self.nodeID = nodeID
        }
    }

    package var kind: EventKind
    /// The code of the problem that begins with it.
    package private(set) var code: String?
    package var subnet: IPv4Block?
    package var node: String?
    package var nodeID: NodeIdentifier?
    /// The event as a human-readable sentence.
    package var message: String
    /// Seconds since the event. Nil for an event that has just happened, and if `unixTime` is missing or wrong.
    package var ageSeconds: Double?
    /// The least age that a stored event without `ageSeconds` can have.
    package var minAgeSeconds: Double?
    /// The wall clock's time of a stored event, in seconds since 1970. It is only shown, and decides nothing.
    package var unixTime: Double?
    /// The node that won the subnet, or that has the same name.
    package var other: Party?
    /// The component of precedence that decided: class, tenure, claimEpoch or nodeID.
    package var by: String?

    package init(
        kind: EventKind, subnet: IPv4Block? = nil, node: String? = nil, nodeID: NodeIdentifier? = nil, message: String,
        ageSeconds: Double? = nil, other: Party? = nil, by: String? = nil
    ) {
        self.kind = kind
        self.subnet = subnet
        self.node = node
        self.nodeID = nodeID
        self.message = message
        self.ageSeconds = ageSeconds
        self.other = other
        self.by = by
        code = kind.problem?.code
    }

    /// Reads an event of the journal. An entry that was cut there still has its kind.
    package init(journal json: String, kind: String) {
        self =
            (try? JSONLine.decode(EventInfo.self, from: json.utf8))
            ?? EventInfo(kind: EventKind(rawValue: kind), message: "")
    }

    /// The age for a table. "?" if the event's time cannot be right, and "-" if it has none.
    package var ageText: String {
        if let ageSeconds { return shortAge(ageSeconds) }
        guard minAgeSeconds != nil else { return "now" }
        return unixTime == nil ? "-" : "?"
    }

    /// The event as one line of JSON.
    package var json: [UInt8] { (try? JSONLine.encode(self)) ?? [] }
}

/// Selects events of the journal.
package struct EventSelection: Codable, Hashable, Sendable {
    /// Leaves out older events, and events without a time. An event with a wrong time stays if it may be young enough.
    package var sinceSeconds: Double?

    package init(sinceSeconds: Double? = nil) { self.sinceSeconds = sinceSeconds }

    package func includes(_ event: EventInfo) -> Bool {
        let hasTime = event.ageSeconds != nil || event.unixTime != nil
        return sinceSeconds == nil || hasTime && mayInclude(event)
    }

    /// Whether the event may be young enough, even if it has no time.
    package func mayInclude(_ event: EventInfo) -> Bool {
        (event.ageSeconds ?? event.minAgeSeconds ?? 0) <= sinceSeconds ?? .infinity
    }
}

extension EventKind {
    /// The problem that begins with such an event.
    fileprivate var problem: Problem? {
        switch self {
        case .pathLost: .noPath
        case .storeProblem: .store
        case .dataplaneFailed: .dataplane
        case .exhausted: .noSubnet
        case .memberUnreachable: .down
        case .nameConflict: .cloneName
        case .machineWaiting: .machineWaiting
        case .membersFull: .membersFull
        default: nil
        }
    }
}
