/// A name from a list that later releases extend. An older leasectl still reads and prints a newer daemon's names.
package protocol OpenName: RawRepresentable, Codable, Hashable, Sendable, CustomStringConvertible
where RawValue == String {
    init(rawValue: String)
}

extension OpenName {
    package var description: String { rawValue }
}

/// A node's ID in hexadecimal. Clients only compare and print it.
package struct NodeIdentifier: OpenName, Comparable {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    /// The first eight digits, which commands accept in place of all.
    package var short: String { String(rawValue.prefix(8)) }

    package static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }
}

/// A node's current activity. While it claims or holds a subnet, that is the class of its claim.
package struct NodeState: OpenName {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    package static let joining = NodeState(rawValue: "joining")
    package static let listening = NodeState(rawValue: "listening")
    package static let claiming = NodeState(rawValue: "claiming")
    package static let exhausted = NodeState(rawValue: "exhausted")
    package static let observer = NodeState(rawValue: "observer")
    package static let released = NodeState(rawValue: "released")
    package static let departed = NodeState(rawValue: "departed")
    package static let banned = NodeState(rawValue: "banned")
    package static let refused = NodeState(rawValue: "refused")

    package init(_ leaseClass: LeaseClass) { rawValue = leaseClass.rawValue }
}

/// A backend, or the tunnel that carries one peer's packets.
package struct BackendName: OpenName {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    package static let vxlan = BackendName(rawValue: "vxlan")
    package static let hostGW = BackendName(rawValue: "host-gw")
    package static let wireGuard = BackendName(rawValue: "wireguard")
    package static let alloc = BackendName(rawValue: "alloc")
    package static let automatic = BackendName(rawValue: "auto")
    /// The node does not know its cluster's settings yet.
    package static let unsettled = BackendName(rawValue: "unsettled")

    /// The name that views show for a node with this backend and these marks.
    func chosen(automatic: Bool?, encrypted: Bool?) -> BackendName {
        if encrypted == true { return .wireGuard }
        return automatic == true ? .automatic : self
    }
}

/// The class of a claim.
package struct LeaseClass: OpenName {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    /// Pinned by the operator.
    package static let pinned = LeaseClass(rawValue: "static")
    package static let used = LeaseClass(rawValue: "used")
    package static let confirmed = LeaseClass(rawValue: "confirmed")
    package static let isolated = LeaseClass(rawValue: "isolated")
    package static let tentative = LeaseClass(rawValue: "tentative")
    /// The lease of a machine that still runs flannel: not a claim.
    package static let flannel = LeaseClass(rawValue: "flannel")
}

/// A member's state as this node sees it.
package struct Liveness: OpenName {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    package static let alive = Liveness(rawValue: "alive")
    package static let suspect = Liveness(rawValue: "suspect")
    package static let unreachable = Liveness(rawValue: "unreachable")
    package static let left = Liveness(rawValue: "left")
    /// The node is not a member, so it is not probed.
    package static let unknown = Liveness(rawValue: "unknown")
    /// Banned permanently (`leasectl node ban`).
    package static let banned = Liveness(rawValue: "banned")

    /// Whether the member counts as up: alive or suspect. Nil if unknown.
    package var isLive: Bool? {
        switch self {
        case .alive, .suspect: true
        case .unreachable, .left, .banned: false
        default: nil
        }
    }
}

package struct EventKind: OpenName {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    package static let claimed = EventKind(rawValue: "claimed")
    package static let confirmed = EventKind(rawValue: "confirmed")
    package static let isolated = EventKind(rawValue: "isolated")
    package static let lost = EventKind(rawValue: "lost")
    package static let revoked = EventKind(rawValue: "revoked")
    package static let released = EventKind(rawValue: "released")
    /// This node has another subnet. The new one was confirmed before the old one was released.
    package static let moved = EventKind(rawValue: "moved")
    /// Another node holds the pinned subnet.
    package static let waiting = EventKind(rawValue: "waiting")
    /// Another node's claim was revoked.
    package static let leaseRevoked = EventKind(rawValue: "leaseRevoked")
    package static let exhausted = EventKind(rawValue: "exhausted")
    package static let leaseAdded = EventKind(rawValue: "leaseAdded")
    package static let leaseChanged = EventKind(rawValue: "leaseChanged")
    package static let leaseRemoved = EventKind(rawValue: "leaseRemoved")
    package static let memberAlive = EventKind(rawValue: "memberAlive")
    package static let memberSuspect = EventKind(rawValue: "memberSuspect")
    package static let memberUnreachable = EventKind(rawValue: "memberUnreachable")
    package static let memberLeft = EventKind(rawValue: "memberLeft")
    package static let addressChanged = EventKind(rawValue: "addressChanged")
    /// Containers' packets no longer reach a live peer.
    package static let pathLost = EventKind(rawValue: "pathLost")
    package static let pathRegained = EventKind(rawValue: "pathRegained")
    package static let nameConflict = EventKind(rawValue: "nameConflict")
    package static let dataplaneRepaired = EventKind(rawValue: "dataplaneRepaired")
    package static let dataplaneFailed = EventKind(rawValue: "dataplaneFailed")
    package static let storeProblem = EventKind(rawValue: "storeProblem")
    package static let memberBanned = EventKind(rawValue: "memberBanned")
    package static let memberRemoved = EventKind(rawValue: "memberRemoved")
    package static let rosterChanged = EventKind(rawValue: "rosterChanged")
    /// The admin has learnt that a refused machine waits for approval.
    package static let machineWaiting = EventKind(rawValue: "machineWaiting")
    package static let membersFull = EventKind(rawValue: "membersFull")
    package static let keysChanged = EventKind(rawValue: "keysChanged")
    package static let identityChanged = EventKind(rawValue: "identityChanged")
    /// The first answer to `watch`: no later event is missed.
    package static let watching = EventKind(rawValue: "watching")

    package enum Severity: String, Sendable {
        case bad, warn, calm
    }

    package var severity: Severity {
        switch self {
        case .lost, .revoked, .exhausted, .memberUnreachable, .dataplaneFailed, .storeProblem, .pathLost: .bad
        // These may end without help.
        case .memberSuspect, .isolated, .nameConflict, .identityChanged, .dataplaneRepaired: .warn
        default: .calm
        }
    }
}
