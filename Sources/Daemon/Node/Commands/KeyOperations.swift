internal import Addressing
package import ControlAPI
internal import Formats
internal import Gossip
internal import Inspection
package import Keys
internal import LeaseLedger
internal import LeaseStore

/// Operator commands for the cluster's keys, and for nodes that must not use them any more.
package struct KeyOperations: Sendable {
    let view: ClusterView

    package init(view: ClusterView) { self.view = view }

    /// - Parameter seed: random, for a managed cluster's invitation.
    package func token(seed: [UInt8]) throws -> Decision<TokenInfo> {
        if view.gossip.isManaged {
            return try AccessOperations(view: view).invite(InvitationRequest(), seed: seed).map { result, _ in
                TokenInfo(token: result.token ?? "")
            }
        }
        guard let key = view.keyTracker.state?.ring.sealing else {
            throw ControlError(.conflict, "the cluster is not encrypted (--insecure): there is no key to pass on")
        }
        return Decision(TokenInfo(token: view.token(with: key).text))
    }

    package func list() throws -> KeyRingInfo {
        guard let ring = view.keyRing else {
            throw ControlError(.conflict, "the cluster is not encrypted (--insecure): it has no keys")
        }
        return ring
    }

    /// Returns the text of a key file for new machines. It has only the sealing key, so it revives no older key.
    package func export() throws -> KeyFileInfo {
        guard !view.gossip.isManaged else {
            throw ControlError(.conflict, "a managed cluster admits no machine by a key file; use: leasectl invite")
        }
        guard let key = view.keyTracker.state?.ring.sealing else {
            throw ControlError(.conflict, "the cluster is not encrypted (--insecure): it has no keys")
        }
        return KeyFileInfo(id: "\(key.id)", text: "# cluster \(view.setup.clusterID.hexadecimal)\n\(key.base64)\n")
    }

    /// - Parameter generated: the key to add if the request has none.
    package func add(_ addition: KeyAddition, generated: ClusterKey) throws -> Decision<KeyAddedInfo> {
        let key = try addition.key.map(parse) ?? generated
        // A managed cluster's key travels only with the roster. From a key file it would let a machine run without one.
        let isShown = !view.gossip.isManaged && addition.key == nil
        return try change(dryRun: addition.dryRun) { try $0.add(key) }.map { ring, _ in
            KeyAddedInfo(id: "\(key.id)", key: isShown ? key.base64 : nil, ring: ring)
        }
    }

    private func parse(key text: String) throws -> ClusterKey {
        guard !view.gossip.isManaged else {
            throw ControlError(
                .conflict, "a removed machine may know a key from elsewhere; use: leasectl key add --generate")
        }
        // The message must not contain the key.
        guard let key = ClusterKey(base64: text.trimmed) else {
            throw ControlError(
                .badRequest,
                "the key is not \(ClusterKey.length) bytes in base64; make one with: leasectl key add --generate")
        }
        return key
    }

    package func use(_ choice: KeyChoice) throws -> Decision<KeyRingInfo> {
        let id = try KeyID(choice)
        if choice.force != true { try list().checkSealing(with: id) }
        return try change(dryRun: choice.dryRun) { try $0.use(id) }
    }

    package func remove(_ choice: KeyChoice) throws -> Decision<KeyRingInfo> {
        let id = try KeyID(choice)
        if choice.force != true { try list().checkRemoval(of: id) }
        return try change(dryRun: choice.dryRun) { try $0.remove(id) }
    }

    /// A dry run changes a copy of the ring, so it fails where the change would.
    private func change(
        dryRun: Bool?, _ body: @escaping @Sendable (inout KeyRingState) throws -> Void
    ) throws -> Decision<KeyRingInfo> {
        let edit: @Sendable (inout KeyRingState) throws -> Void = { ring in
            do {
                try body(&ring)
            } catch let error as KeyRingError {
                if case .unknown = error { throw ControlError(.notFound, error.description) }
                throw ControlError(.conflict, error.description)
            }
        }
        if view.gossip.isManaged {
            return try AccessOperations(view: view).changeKeys(dryRun: dryRun, edit).map { _, view in
                try KeyOperations(view: view).list()
            }
        }
        if dryRun == true, var copy = view.keyTracker.state { try edit(&copy) }
        // A repeated command finds nothing to edit, although the first one may still wait for the disk.
        let stored = CommandEffect.awaitStored(on: view.nodeID) { view in
            guard var ring = view.keyTracker.state else { return true }
            try? edit(&ring)
            return ring == view.keyTracker.state
        }
        return Decision(effects: dryRun == true ? [] : [.changeKeys(edit), stored]) {
            Decision(try KeyOperations(view: $0).list())
        }
    }

    /// - Parameter generated: the key that replaces an open cluster's keys.
    package func ban(_ request: LeaseRequest, generated: ClusterKey) throws -> Decision<BanInfo> {
        if view.gossip.isManaged { return try AccessOperations(view: view).ban(request) }
        let nodeID = try view.nodeToBan(request.node ?? "")
        var (claim, info) = try view.ban(nodeID, dryRun: request.dryRun)
        if let claim, let loss = try view.loss(of: claim, by: nodeID) {
            try Consent(request).check(loss)
            info.advice = info.advice.isEmpty ? loss : "\(loss); \(info.advice)"
        }
        let rotation = BanRotation(banned: nodeID, info: info, generated: generated)
        guard !info.dryRun else { return rotation.start(view) }
        // The ban must be on this node's disk before the new key is, and before the operator gets the answer.
        return Decision(effects: view.revoking(.ban(nodeID))) { view in
            guard view.gossip.ledger?.table.isBanned(nodeID) == true else {
                throw ControlError(
                    .unavailable, "this node does not know the cluster's settings yet; try again, or on another node")
            }
            return rotation.start(view)
        }
    }
}

extension ClusterView {
    /// The claim that a banned node loses, and the answer to the operator.
    func ban(_ nodeID: NodeID, dryRun: Bool?) throws(ControlError) -> (claim: Claim?, info: BanInfo) {
        guard nodeID != gossip.nodeID else {
            throw ControlError(.conflict, "this is \(name(of: nodeID)) itself: ban it from another node")
        }
        let member = members.first { $0.nodeID == nodeID.identifier }
        let wasBanned = gossip.ledger?.table.isBanned(nodeID) == true
        let claim = wasBanned ? nil : gossip.ledger?.table.standingClaim(of: nodeID)?.claim
        let info = BanInfo(
            node: member?.node ?? nodeID.short, nodeID: nodeID.identifier, subnet: claim?.subnet,
            liveness: member?.liveness ?? .unreachable, alreadyBanned: wasBanned, dryRun: dryRun == true,
            advice: keyTracker.state == nil
                ? "the cluster has no key: the machine can come back under a new identity" : "")
        return (claim, info)
    }
}

extension KeyID {
    fileprivate init(_ choice: KeyChoice) throws(ControlError) {
        guard let id = KeyID(parsing: choice.id.lowercased()) else {
            throw ControlError(
                .badRequest, "\(quoted(choice.id)) is not a key's id: eight hexadecimal digits; see: leasectl key list")
        }
        self = id
    }
}

/// When a key may change its role without cutting nodes off.
extension KeyRingInfo {
    /// Every live node must have a key before another one seals with it.
    func checkSealing(with id: KeyID) throws(ControlError) {
        let missing = keys.first { $0.id == "\(id)" }?.missing ?? []
        guard missing.isEmpty else {
            throw ControlError(
                .conflict,
                "\(missing.listed(8)) cannot use key \(id) yet; wait until `leasectl key list` shows it on all nodes, or "
                    + "--force and let them catch up")
        }
    }

    /// A key is removed when no live node seals with it any more.
    func checkRemoval(of id: KeyID) throws(ControlError) {
        let behind = nodes.filter { $0.liveness.isLive == true && !$0.keys.isEmpty && $0.keys.first != sealing }
        guard behind.isEmpty || "\(id)" == sealing else {
            throw ControlError(
                .conflict,
                "not yet encrypting with key \(sealing): \(behind.map(\.node).listed(8)); wait, or risk losing them with "
                    + "--force")
        }
    }
}
