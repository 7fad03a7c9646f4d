package import Dataplane
internal import LeaseLedger

/// The contents of the guests file after one read or write.
package struct GuestReading: Sendable {
    /// A sequence number, because the results of reads may arrive out of order.
    package var number: UInt64
    package var list = Guests()
    /// Why the file cannot be read. If this is set, `list` is meaningless.
    package var problem: String?

    package init(number: UInt64 = 0) { self.number = number }
}

/// Tracks this machine's guests: which are listed in the file, which are suspended, which have firewall rules, and
/// which are reachable.
struct GuestTracker: Sendable {
    enum Effect: Equatable {
        /// Publish this edition in the node's record, so that an older copy of the file is recognised.
        case publish(GuestEdition)
        /// Warn that these guests are suspended, because they come from a backup that is older than a removal.
        case warn(suspended: Set<String>)
        /// `current` has changed.
        case changed
        /// A device has been lost or found.
        case reachChanged
        case store([DeviceLink: DeviceTracker.Memory])
    }

    private(set) var current: Guests
    /// The guests for which the firewall has rules.
    private(set) var guarded: GuestPlan?
    private(set) var devices: DeviceTracker

    /// The latest reading, with the last list that could be read.
    private var file: GuestReading
    private var warnedOf: Set<String> = []

    /// - Parameter mark: the guest mark in this machine's record, as in the other methods.
    init(_ file: GuestReading, devices: DeviceTracker = DeviceTracker(), mark: UInt64) {
        self.file = file
        self.devices = devices
        current = file.list.checked(against: mark)
    }

    /// Why the file cannot be read.
    var problem: String? { file.problem }

    mutating func read(_ new: GuestReading, mark: UInt64) -> [Effect] {
        guard new.number > file.number else { return [] }
        file.number = new.number
        file.problem = new.problem
        if new.problem == nil { file.list = new.list }
        return review(mark: mark)
    }

    /// Checks the list against the mark again. Call this when the mark may have changed.
    mutating func review(mark: UInt64) -> [Effect] {
        let guests = file.list.checked(against: mark)
        var effects: [Effect] = guests.edition.mark > 0 ? [.publish(guests.edition)] : []
        if !guests.suspended.isSubset(of: warnedOf) { effects.append(.warn(suspended: guests.suspended)) }
        if guests != current { effects.append(.changed) }
        warnedOf = guests.suspended
        current = guests
        // Devices are remembered while the file is damaged, so they come back when it is restored.
        if problem == nil { devices.retain(guests.links) }
        return effects
    }

    mutating func note(_ sightings: [DeviceLink: DeviceSighting]) -> [Effect] {
        let (previous, links) = (devices, current.links)
        for (link, sighting) in sightings where links.contains(link) { devices.observe(sighting, of: link) }
        var effects: [Effect] = devices.memories == previous.memories ? [] : [.store(devices.memories)]
        if links.contains(where: { devices.reach(of: $0).isLost != previous.reach(of: $0).isLost }) {
            effects.append(.reachChanged)
        }
        return effects
    }

    mutating func noteRules(_ report: FirewallReport) { guarded = report.guardedGuests }
}
