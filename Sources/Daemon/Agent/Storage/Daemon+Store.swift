internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Routing

/// Carries out the effects of the `StoreScheduler`.
extension Daemon {
    func feedStoreScheduler(_ input: StoreScheduler.Input) {
        for effect in storeScheduler.handle(input, at: clock.now) { carryOut(effect) }
        arm()
    }

    private func carryOut(_ effect: StoreScheduler.Effect) {
        switch effect {
        case .writeOwn(let own):
            let writer = context.store
            Task { [weak self] in
                do {
                    try await writer.commitOwn(own)
                    await self?.feedStoreScheduler(.ownWritten(own))
                } catch {
                    await self?.feedStoreScheduler(.ownNotWritten(problem: "\(error)"))
                }
            }
        case .write(let batch): Task { if !hasEnded { await write(batch) } }
        case .committed(let version): feedGossip(.ledger(.committed(version)))
        case .fails(let problem):
            let result =
                writeFailure == nil ? "routing goes on" : "until it works, feltd adds no route and contacts no peer"
            log.error("the store fails: \(problem); \(result)", id: "store-problem")
            publish(.storeProblem, message: problem)
        case .recovered: log.notice("the store works again", id: "store-recovered")
        }
    }

    /// Passes the node's record to the `StoreScheduler`, because some changes are published without a commit.
    func storeOwnRecord() {
        if let record = gossip.ledger?.table[nodeID] { feedStoreScheduler(.published(record)) }
    }

    /// Returns once the change is on the disk.
    func changeGuests(
        dryRun: Bool, _ edit: @escaping @Sendable (inout Guests) throws -> Void
    ) async throws -> (before: Guests, after: Guests) {
        let mark = routing.guestMark(gossip)
        let (file, result) = await context.store.changeGuests(dryRun: dryRun) { guests in
            let before = guests.checked(against: mark)
            try guests.change(after: mark, random: .random(in: .min ... .max), edit)
            return (before, guests)
        }
        feedRouting(.guests(file))
        return try result.get()
    }

    func write(_ batch: StoreScheduler.Batch) async {
        let (rows, gone) = batch.rows(in: gossip)
        do {
            let wasBehind = try await context.store.write(batch, rows: rows, removing: gone)
            let absent = rows.lazy.filter { $0.lastHeard != nil }.map(\.record.nodeID)
            feedStoreScheduler(.written(batch, absent: Set(absent), provesDisk: wasBehind || !batch.isEmpty))
        } catch {
            feedStoreScheduler(.notWritten(batch, problem: "\(error)"))
        }
    }
}

/// Starting on a disk that accepts no writes.
extension Daemon {
    /// A node publishes nothing before its sequence numbers are on the disk. Until then it sends nothing, answers the
    /// control socket, leaves the kernel as an earlier instance left it, and retries. Once the disk accepts the
    /// numbers, the node starts again with what the store holds.
    func awaitStore(_ problem: StoreError) {
        feedStoreScheduler(.failed(problem: "\(problem)"))
        let (writer, nodeID) = (context.store, gossip.nodeID)
        Task { [weak self] in
            while true {
                do { try await Task.sleep(for: .seconds(1)) } catch { return }
                do {
                    let state = try await writer.reserve(for: nodeID)
                    await self?.storeRecovered(state)
                    return
                } catch {
                    guard let self else { return }
                    await self.feedStoreScheduler(.failed(problem: "\(error)"))
                }
            }
        }
    }

    private func storeRecovered(_ state: StoredState) {
        log.notice("the store works again; starting with what it holds", id: "store-recovered")
        finish(.storeRecovered(state))
    }
}

/// Records were verified before they were stored, but the disk may have changed them since. Their signatures are
/// verified again, though only after the start, which must not wait for thousands of them.
extension Daemon {
    private static var recordsAtOnce: Int { 64 }

    nonisolated func verifyRestored() {
        let clusterID = context.clusterID
        Task.detached(priority: .background) { [weak self] in
            var rest = await self?.restoredRecords ?? []
            while !rest.isEmpty {
                let damaged = rest.suffix(Self.recordsAtOnce).filter { !NodeIdentity.verify($0, clusterID: clusterID) }
                rest.removeLast(min(rest.count, Self.recordsAtOnce))
                if !damaged.isEmpty { await self?.discard(damaged) }
                await Task.yield()
            }
        }
    }

    /// Peers' records that are unchanged since they were read from the store. Newer ones were verified on arrival.
    private var restoredRecords: [SignedRecord] {
        guard let table = gossip.ledger?.table else { return [] }
        return context.unverified.compactMap { nodeID, version in
            table[nodeID].flatMap { $0.version == version ? $0 : nil }
        }
    }

    private func discard(_ records: [SignedRecord]) {
        for record in records {
            log.warning(
                "the stored record of \(name(of: record.nodeID)) is damaged and was dropped; peers have an intact copy",
                id: "stored-record-damaged", ["nodeID": "\(record.nodeID)"])
        }
        feedGossip(.ledger(.discarded(records)))
    }
}
