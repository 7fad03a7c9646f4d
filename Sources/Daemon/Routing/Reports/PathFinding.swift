internal import ControlAPI
internal import DataPath
internal import LeaseLedger

/// A diagnosis: whether containers' packets reach a peer, and if not, why. It is sent without text to the operator's
/// machine, where `PathWords` describes it.
struct PathFinding: Hashable, Sendable {
    /// The path's state. The raw values are sent in a `StatusReport`, so they never change. 17 is retired: never reuse
    /// it.
    enum State: UInt8, CaseIterable, Sendable {
        /// A later version has reported a state that this version does not know.
        case unknown = 0
        case lan = 1
        case direct = 2
        case relayed = 3
        case idle = 4

        // Unproven.
        case testing = 16
        case filtered = 18
        case noOwnAddress = 19
        case noAddress = 20

        // Missing.
        case down = 32
        case skipped = 33
        case unprovenLink = 34
        case cannotEncrypt = 35
        case noCommonFamily = 36
        case notEncrypted = 37
        case notOnLink = 38
        case noRoute = 39
        case nat = 40
        case noRelay = 41
        case noPath = 42
        case diverted = 43
        case blocked = 44
        case noContact = 45
        case observer = 46

        var kind: PathInfo.Kind {
            switch self {
            case .lan: .lan
            case .direct: .direct
            case .relayed: .relayed
            case .idle: .idle
            case .unknown, .testing, .filtered, .noOwnAddress, .noAddress: .unproven
            default: .missing
            }
        }
    }

    var peer: NodeID
    var state: State
    /// The machine at fault. Nil if that is unknown.
    var side: PathSide?
    /// Whether the peer is alive and should have a path, and the search for one has failed.
    var isFault = false
    /// The backend of the peer's route. Nil if the peer has no route.
    var tunnel: BackendKind?
    var isEncrypted = false
    /// The UDP port at which the tunnel's packets arrive. Nil for a plain route.
    var port: UInt16?
    var mtu: UInt32?
    var isNarrow = false
    /// The member that relays the packets, or that declines to.
    var relay: NodeID?
    /// Whether a router changes the address of either machine.
    var isAcrossNAT = false
    /// Why the plan skips the peer. It is not sent in a `StatusReport`.
    var skipReason: String?

    var isProven: Bool { [.lan, .direct, .relayed].contains(state) }

    /// Whether an operator would want to know more than that the path works.
    var isUnusual: Bool { isNarrow || ![.lan, .direct, .idle, .down].contains(state) }
}
