/// A reason why a machine does not work as it should.
package struct MachineProblem: OpenName {
    package let rawValue: String
    package init(rawValue: String) { self.rawValue = rawValue }

    // A machine knows these of itself.
    package static let notReady = MachineProblem(rawValue: "not-ready")
    package static let noSubnet = MachineProblem(rawValue: "no-subnet")
    package static let store = MachineProblem(rawValue: "store")
    package static let dataplane = MachineProblem(rawValue: "dataplane")
    package static let unenforced = MachineProblem(rawValue: "rules-unenforced")
    package static let forwarding = MachineProblem(rawValue: "forwarding-off")
    package static let names = MachineProblem(rawValue: "names")
    package static let noPath = MachineProblem(rawValue: "no-path")
    package static let departed = MachineProblem(rawValue: "departed")
    package static let refused = MachineProblem(rawValue: "refused")
    package static let banned = MachineProblem(rawValue: "banned")
    package static let trustsRemoved = MachineProblem(rawValue: "trusts-removed")
    package static let alone = MachineProblem(rawValue: "alone")
    package static let split = MachineProblem(rawValue: "access-split")
    package static let notSparing = MachineProblem(rawValue: "metered-without-contact")
    package static let guests = MachineProblem(rawValue: "guests")
    /// A later release has reported it.
    package static let unknown = MachineProblem(rawValue: "unknown")

    // Other machines see these.
    package static let down = MachineProblem(rawValue: "down")
    package static let unanswered = MachineProblem(rawValue: "unanswered")
    package static let conflict = MachineProblem(rawValue: "subnet-conflict")
    package static let oldRoster = MachineProblem(rawValue: "roster-behind")

    /// Whether `leasectl status` exits with 5 for it. A machine that is off changes nothing, and neither does a problem
    /// that ends by itself or leaves the containers connected.
    package var failsStatus: Bool {
        ![.names, .split, .notSparing, .guests, .down, .conflict, .oldRoster].contains(self)
    }

    /// Completes a sentence that begins with the machine's name.
    package var words: String {
        switch self {
        case .notReady: "is not ready"
        case .noSubnet: "has no subnet"
        case .store: "cannot write its store"
        case .dataplane: "cannot set up its routes or firewall"
        case .unenforced: "cannot enforce the allow rules"
        case .forwarding: "does not forward its containers' packets"
        case .names: "cannot serve all names"
        case .noPath: "has no path to some machines"
        case .departed: "has left the cluster"
        case .refused: "is refused by the members"
        case .banned: "is banned"
        case .trustsRemoved: "still trusts a removed machine"
        case .alone: "has a new subnet that no peer has confirmed"
        case .split: "hears a member that follows another admin"
        case .notSparing: "has --metered without effect, and uses its uplink like any other"
        case .guests: "has a problem with its devices or clients"
        case .down: "does not answer"
        case .unanswered: "counts as alive, but did not report"
        case .conflict: "claims the same subnet as another machine"
        case .oldRoster: "has not applied the latest groups and rules"
        default: "has a problem that this release does not know"
        }
    }
}

extension StatusInfo {
    /// The problems of this node. Its peers get the same list.
    package var ownProblems: [MachineProblem] {
        var found: [MachineProblem] = []
        if state == "banned" { found.append(.banned) }
        if state == "departed" { found.append(.departed) }
        if access?.refusal != nil { found.append(.refused) }
        if alone == true { found.append(.alone) }
        let isExplained = !found.isEmpty
        if access?.restored != nil { found.append(.trustsRemoved) }
        if store.problem != nil { found.append(.store) }
        if dataplane.failures.contains(where: { $0.subject == "access" }) { found.append(.unenforced) }
        if dataplane.failures.contains(where: { $0.subject != "access" }) { found.append(.dataplane) }
        if !isExplained, !ready, lease == nil, ["exhausted", "joining"].contains(state) { found.append(.noSubnet) }
        // Even a routine check of the kernel can wait for a moment, and in a large fleet some machine always does.
        let isCatchingUp = dataplane.waitingSeconds.map { $0 < 5 } ?? false
        if found.isEmpty, !ready || !dataplane.inSync && !isCatchingUp { found.append(.notReady) }
        // A container runtime turns forwarding on, so it is no problem before the first container.
        if state == LeaseClass.used.rawValue, dataplane.notes?.contains(where: \.isAboutForwarding) == true {
            found.append(.forwarding)
        }
        if paths?.faults.isEmpty == false { found.append(.noPath) }
        if access?.rival != nil { found.append(.split) }
        if uplink?.obstacle != nil, peers.alive > 0 { found.append(.notSparing) }
        if guests?.needsOperator == true { found.append(.guests) }
        if names?.diversionProblem != nil || names?.problems.isEmpty == false { found.append(.names) }
        return found
    }

    /// `state` and `ready` for a person.
    package var stateWords: String {
        let what =
            switch state {
            case LeaseClass.pinned.rawValue: "its subnet is reserved for it"
            case LeaseClass.used.rawValue: "containers have used its subnet"
            case LeaseClass.confirmed.rawValue: "no container has used its subnet yet"
            case LeaseClass.isolated.rawValue: "no peer has confirmed its subnet"
            case LeaseClass.tentative.rawValue, "claiming": "claiming a subnet"
            case "joining", "listening": "looking for its cluster"
            case "exhausted": "no subnet is free"
            case "observer": "an observer: it reaches the others, and holds no subnet"
            case "released": "it has given its subnet back"
            case "departed": "it has left the cluster"
            default: state
            }
        return state == "departed" ? what : "\(ready ? "ready" : "not ready"); \(what)"
    }

    /// The backend as the operator chose it. `backend` is vxlan in a cluster that was made with auto or WireGuard.
    package var chosenBackend: String { dataplane.automatic == true ? "auto" : backend }
}

extension StatusInfo.Peers {
    /// Such as "3 alive, 1 stopped".
    package var words: String {
        let others = [(suspect, Liveness.suspect), (unreachable, .unreachable), (left, .left)].filter { $0.0 > 0 }
        return (["\(alive) alive"] + others.map { "\($0) \($1.words)" }).joined(separator: ", ")
    }
}

extension StatusInfo.Note {
    fileprivate var isAboutForwarding: Bool {
        subject == "net.ipv4.ip_forward" || subject.hasPrefix("net.ipv4.conf.") && subject.hasSuffix(".forwarding")
    }
}
