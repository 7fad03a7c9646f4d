internal import Access
internal import Addressing
internal import ControlAPI
internal import Formats
internal import Gossip
internal import Keys
internal import LeaseLedger
internal import Logging
internal import Settings

/// Carries out the effects of the `KeyTracker`.
extension Daemon {
    func feedKeyTracker(_ input: KeyTracker.Input) {
        guard !gossip.isManaged else { return }
        for effect in keyTracker.handle(input, at: clock.now) { carryOut(effect) }
        arm()
    }

    private func carryOut(_ effect: KeyTracker.Effect) {
        switch effect {
        case .save(let ring): Task { [weak self] in try? await self?.save(ring) }
        case .use(let ring):
            context.transport.use(DatagramSealer(ring: ring.ring))
            let held = ring.ids.map(\.description).joined(separator: ", ")
            let message = "this node encrypts with key \(ring.sealingID), and accepts \(held)"
            log.notice(message, id: "keys-changed")
            publish(.keysChanged, message: message)
            showKeys()
        case .pass(let ring, let peer, let key): pass(ring, to: peer, under: key)
        case .notify(.received(let sender)):
            log.notice("\(name(of: sender)) has passed on a change of the cluster's keys", id: "keys-received")
        case .notify(.refused(let sender)):
            log.warning(
                "\(name(of: sender)) sent more keys than a ring can hold; they are ignored", id: "keys-unreadable")
        }
    }

    private func save(_ ring: KeyRingFile) async throws {
        // The file would replace the roster.
        guard !gossip.isManaged, gossip.access?.isSaving != true else {
            feedKeyTracker(.saveFailed)
            throw ControlError(.conflict, "access has just been enabled; see `leasectl access`")
        }
        do {
            try await context.store.saveKeyRing(ring.encoded, in: context.configuration.stateDirectory)
            feedKeyTracker(.saved(ring))
        } catch {
            feedKeyTracker(.saveFailed)
            feedStoreScheduler(.failed(problem: "\(error)"))
            throw error
        }
    }

    private func saveChange(_ ring: KeyRingFile) async throws {
        do {
            try await save(ring)
        } catch {
            keyTracker.undo(ring)
            throw error
        }
    }

    private func pass(_ ring: KeyRingState, to peer: KeyTracker.Peer, under key: KeyID) {
        for piece in ring.pieces {
            let (recipient, clusterID) = (peer.security.agreementKey, context.clusterID)
            guard let sealed = KeyRingSealing.seal(piece, to: recipient, clusterID: clusterID) else { return }
            // The endpoint is either the one in the peer's record, or the source of its datagram.
            let isPublished = peer.endpoint == gossip.members[peer.nodeID]?.endpoint
            advance(
                isPublished
                    ? .deliver([.keyRing(sealed)], to: peer.nodeID) : .carry([.keyRing(sealed)], to: peer.endpoint),
                sealingWith: key)
        }
    }

    /// Publishes in the node's record which keys it holds.
    func showKeys() {
        guard let state = view.keysInUse, let sealing = context.keySealing else { return }
        feedGossip(.ledger(.secured(sealing.shown(holding: state))))
    }

    // MARK: From peers

    func admits(_ datagram: OpenedDatagram) -> Bool {
        let isAdmitted = keyTracker.admits(datagram.key, isKnown: gossip.knowsSender(of: datagram))
        if !isAdmitted {
            log.warning(
                "\(datagram.source) is unknown and encrypts with key \(datagram.key), which is being retired: ignored. "
                    + "A new node needs a new token", id: "key-outdated-stranger")
        }
        return isAdmitted
    }

    /// Sends the ring to a peer that seals with an outdated key. In a managed cluster, that gives it the door key.
    func noteKey(of datagram: OpenedDatagram) {
        guard keyTracker.state?.isOutdated(datagram.key) == true,
            let sender = DatagramHeader.sender(of: datagram.bytes),
            !DatagramHeader.isForwarded(datagram.bytes), let peer = gossip.keyPeer(sender, at: datagram.source)
        else { return }
        for effect in keyTracker.handle(.heard(peer, key: datagram.key), at: clock.now) { carryOut(effect) }
    }

    func mergeKeys(_ sealed: [UInt8], from sender: NodeID) {
        guard !gossip.isManaged else { return }
        guard keyTracker.state != nil, let ring = context.keySealing?.open(sealed, clusterID: context.clusterID),
            let theirs = try? KeyRingState(encoded: ring)
        else {
            log.warning("the keys that \(name(of: sender)) sent cannot be read", id: "keys-unreadable")
            return
        }
        feedKeyTracker(.received(theirs, from: sender))
    }

    // MARK: From the operator

    /// Changes the ring, and gives the peers a moment to receive it.
    func changeKeys(_ change: @Sendable (inout KeyRingState) throws -> Void) async throws {
        guard let ring = try keyTracker.change({ try change(&$0.state) }) else { return }
        try await saveChange(ring)
        await awaitKeys(for: .seconds(3)) { _ in true }
    }

    /// Waits until the chosen live peers show this node's keys, or the time is up.
    func awaitKeys(for timeout: Duration, at isChosen: (NodeID) -> Bool) async {
        let deadline = clock.now + timeout
        while gossip.liveKeyPeers.contains(where: { isChosen($0.nodeID) && keyTracker.lacksKeys($0) }),
            clock.now < deadline
        {
            try? await Task.sleep(for: .milliseconds(50))
        }
    }

    /// Asks the live members for a ban until all have confirmed it, or the time is up.
    func confirmBan(of node: NodeID) async {
        let deadline = clock.now + .seconds(10)
        repeat {
            feedGossip(.confirmBan(node))
            try? await Task.sleep(for: .milliseconds(250))
        } while !gossip.holders(ofBanOf: node).isSuperset(of: gossip.liveKeyPeers.map(\.nodeID)) && clock.now < deadline
    }

    // MARK: The key file

    /// The current keys of --key-file. Nil if it cannot be read, and in a managed cluster.
    func readKeyFile() async -> KeyRing? {
        guard let path = context.configuration.keyFile, !gossip.isManaged else { return nil }
        if keyFileReads.isDue {
            keyFileReads.start { [atStart = context.keyFileKeys] in
                (InputFile.isStream(path) ? atStart : try? KeyFile(path: path).read(), isReusable: false)
            }
        }
        return await keyFileReads.findings() ?? nil
    }

    /// Marks a member's key file as seen. Release 0.5.1 would apply an edit at its next start, and remove the cluster's keys.
    func storeKeyFileDigest() async {
        guard let keys = await readKeyFile(), !gossip.isManaged, !gossip.members.all.isEmpty,
            let ring = keyTracker.change({ $0.fileDigest = KeyRingFile.digest(of: keys) })
        else { return }
        try? await saveChange(ring)
    }
}
