extension StatusInfo {
    /// The problems of this node. Its peers get the same list.
    package var ownProblems: [Problem] { codes?.all ?? problems(besides: []) }

    /// Raises the problems that the rest of the status shows.
    /// - Parameter others: the problems that feltd has found in other ways.
    package func problems(besides others: [Problem]) -> [Problem] {
        var found = membershipProblems
        if store.problem != nil { found.append(.store) }
        if dataplane.failures.contains(where: { $0.subject == .access }) { found.append(.unenforced) }
        if dataplane.failures.contains(where: { $0.subject != .access }) { found.append(.dataplane) }
        if !ready, lease == nil, [.exhausted, .joining].contains(state) { found.append(.noSubnet) }
        // Even a routine check of the kernel can wait for a moment, and in a large fleet some machine always does.
        let isCatchingUp = dataplane.waitingSeconds.map { $0 < 5 } ?? false
        if found.isEmpty, !ready || !dataplane.inSync && !isCatchingUp { found.append(.notReady) }
        let notes = (dataplane.notes ?? []) + (settingWarnings ?? [])
        // A container runtime turns forwarding on, so it is no problem before the first container.
        if state == NodeState(.used), notes.contains(where: \.isAboutForwarding) { found.append(.forwarding) }
        if notes.contains(where: { $0.subject == .ipv6 }) { found.append(.ipv6Unusable) }
        found += others
        if paths?.faults.isEmpty == false { found.append(.noPath) }
        if let access, access.admin == nil { found.append(.accessWaiting) }
        if access?.rival != nil { found.append(.split) }
        if incompatiblePeers != nil { found.append(.gossipVersion) }
        if uplink?.obstacle != nil, peers.alive > 0 { found.append(.notSparing) }
        if uplink?.excess != nil { found.append(.overBudget) }
        found += guests?.problems ?? []
        if let names {
            if names.diversionProblem != nil { found.append(.namesNotDiverted) }
            if !names.problems.isEmpty { found.append(names.skippedProblem) }
        }
        return found.roots
    }

    private var membershipProblems: [Problem] {
        var found: [Problem] = []
        if state == .banned { found.append(.banned) }
        if state == .departed { found.append(.departed) }
        if access?.refusal != nil { found.append(.refused) }
        if alone == true { found.append(.alone) }
        if access?.restored != nil { found.append(.trustsRemoved) }
        return found
    }
}

extension GuestsInfo {
    var problems: [Problem] {
        var found: [Problem] = []
        if problem != nil { found.append(.guestsUnserved) }
        if !suspended.isEmpty { found.append(.guestSuspended) }
        if !outdatedClients.isEmpty { found.append(.clientOutdated) }
        if !devices(in: .moved).isEmpty { found.append(.deviceMoved) }
        if !devices(in: .unforwarded).isEmpty { found.append(.deviceUnforwarded) }
        if !devices(in: .silent).isEmpty { found.append(.deviceSilent) }
        return found
    }
}

extension NamesStatus {
    /// The problem for which `problems` gives the details. A name that cannot be served fails nothing.
    package var skippedProblem: Problem { isAtFault == true ? .namesSkipped : .names }
}

extension EventKind {
    /// The problem that begins with such an event.
    var problem: Problem? {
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

extension StatusInfo.Note {
    fileprivate var isAboutForwarding: Bool {
        let setting = subject.rawValue
        let isOfInterface = setting.hasPrefix("net.ipv4.conf.") && setting.hasSuffix(".forwarding")
        return isOfInterface || setting == "net.ipv4.ip_forward"
    }
}
