internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Logging
internal import Routing

extension Daemon {
    private var guestMark: UInt64 { (gossip.ledger?.own ?? context.firstRecord).guestMark }

    /// Returns once the change is on the disk.
    func changeGuests(
        dryRun: Bool, _ edit: @escaping @Sendable (inout Guests) throws -> Void
    ) async throws -> (before: Guests, after: Guests) {
        let published = guestMark
        // Also after a failure: the operator may have restored the file since it was last read.
        defer { followGuests() }
        return try await context.store.changeGuests(dryRun: dryRun) { guests in
            let before = guests.checked(against: published)
            try guests.change(after: published, random: .random(in: .min ... .max), edit)
            return (before, guests)
        }
    }

    /// Call this when the file of guests or the own record may have changed.
    func followGuests() {
        let guests = context.store.guests.list.checked(against: guestMark)
        if guests.edition.mark > 0 { feedGossip(.ledger(.guests(guests.edition))) }
        guard guests != routing.guests else { return }
        if !guests.suspended.isSubset(of: routing.guests.suspended) { warn(ofSuspended: guests.suspended) }
        feedRouting(.guests(guests))
        if context.names.isRunning { updateNames() }
    }

    func warn(ofSuspended names: Set<String>) {
        guard !names.isEmpty else { return }
        log.warning(
            "the guests come from a backup that is older than a removal, so these are suspended: "
                + "\(names.sorted().listed(8)); see `leasectl doctor`", id: "guests-suspended")
    }
}
