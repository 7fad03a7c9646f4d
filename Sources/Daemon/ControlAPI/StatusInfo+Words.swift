internal import Addressing
internal import Problems

extension StatusInfo {
    /// `state` and `ready` for a person.
    package var stateWords: String {
        let what =
            switch state {
            case NodeState(.pinned): "its subnet is reserved for it"
            case NodeState(.used): "containers have used its subnet"
            case NodeState(.confirmed): "no container has used its subnet yet"
            case NodeState(.isolated): "no peer has confirmed its subnet"
            case NodeState(.tentative), .claiming: "claiming a subnet"
            case .joining, .listening: "looking for its cluster"
            case .exhausted: "no subnet is free"
            case .observer: "an observer: it reaches the others, and holds no subnet"
            case .released: "it has given its subnet back"
            case .departed: "it has left the cluster"
            default: state.rawValue
            }
        return state == .departed ? what : "\(ready ? "ready" : "not ready"); \(what)"
    }

    /// The backend as the operator chose it. `backend` is vxlan in a cluster that was made with auto or WireGuard.
    package var chosenBackend: BackendName {
        backend.chosen(automatic: dataplane.automatic, encrypted: dataplane.encrypted)
    }
}

extension StatusInfo.Peers {
    /// Such as "3 alive, 1 stopped".
    package var words: String {
        let others = [(suspect, Liveness.suspect), (unreachable, .unreachable), (left, .left)].filter { $0.0 > 0 }
        return (["\(alive) alive"] + others.map { "\($0) \($1.words)" }).joined(separator: ", ")
    }
}

extension Fix.Peer {
    package init(_ member: MemberInfo) {
        self.init(node: member.node, host: member.sshAddress?.description, instance: member.instance)
    }
}

extension Liveness {
    /// The state in plain words, for sentences. Tables and JSON keep the raw value.
    package var words: String {
        switch self {
        case .alive: "running"
        case .suspect: "slow to answer"
        case .left: "stopped"
        case .unknown: "not a member"
        default: rawValue
        }
    }
}

extension LeaseClass {
    /// The class in plain words, for sentences. Tables and JSON keep the raw value.
    package var words: String {
        switch self {
        case .pinned: "reserved"
        case .used: "in use"
        case .confirmed: "no containers yet"
        case .isolated: "not confirmed by a peer"
        case .tentative: "being claimed"
        case .flannel: "held by flannel"
        default: rawValue
        }
    }
}
