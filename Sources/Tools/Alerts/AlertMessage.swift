internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// A message for the owner. The keys are those of `leasectl alert -o json`. `AlertText` writes the text.
struct AlertMessage: Codable, Equatable {
    enum Event: String, Codable { case began, recovered, left, removed, expired }

    struct Change {
        let event: Event
        var fault: Fault
        /// Unix times.
        let since: Int
        let until: Int?
        /// Whether the fault may only have ended because the traffic that showed it has.
        var isUntested = false
        /// The machine that has expired, if it is still on the member list.
        var stillListed: NodeIdentifier?
        /// The machines that are gone, and whose names others have.
        var replaced: [Fault.Machine] = []

        /// The same change with the IDs of the replaced machines in their names. JSON keeps the plain names, by which
        /// a program may find the fault's beginning.
        fileprivate var labelled: Change {
            var change = self
            for (index, machine) in fault.machines.enumerated() where replaced.contains(machine) {
                change.fault.machines[index].node += " (\(machine.nodeID.short))"
            }
            return change
        }

        var fix: Fix? {
            if event == .began { return fault.fix }
            return stillListed.map { .run("\(.leasectl) node remove \($0.rawValue.asShellWord)") }
        }
    }

    /// How far the watcher itself may be cut off.
    enum Isolation {
        case none
        /// The watcher reaches only machines on its own LAN.
        case partial
        case complete
    }

    struct Item: Codable, Equatable {
        /// The way in which the fault has changed. Nil in a reminder.
        var event: Event?
        let machines: [Fault.Machine]
        let code: String
        let message: String
        /// The Unix time at which the fault began. Nil for an ignored fault.
        var since: Int?
        var until: Int?
        var fix: String?
        let container: String?
        var untested: Bool?

        fileprivate init(_ fault: Fault, since: Int?) {
            machines = fault.machines
            code = fault.code
            message = fault.sentence
            container = fault.container
            self.since = since
        }
    }

    struct Reminder: Codable, Equatable {
        let open: [Item]
        let ignored: [Item]
    }

    /// The verdict, an empty line and the details, so that "Subject: " in front of it makes a mail.
    let text: String
    let watcher: String
    private(set) var faults: [Item] = []
    private(set) var reminder: Reminder?

    private static let maxItems = 500

    init(testFrom watcher: String) {
        text = "Felt: test from \(watcher.inert(40))\n\nAlerts about the cluster will arrive like this.\n"
        self.watcher = watcher
    }

    /// - Parameter words: knows the faults that are open after these changes.
    init(_ changes: [Change], isolation: Isolation, in words: AlertText) {
        let changes = changes.sorted { ($0.event.rawValue, $0.fault.sentence) < ($1.event.rawValue, $1.fault.sentence) }
        text = words.text(on: changes.map(\.labelled), isolation: isolation)
        watcher = words.watcher
        faults = changes.prefix(Self.maxItems).map { change in
            var item = Item(change.fault, since: change.since)
            item.event = change.event
            item.until = change.until
            item.fix = change.fix?.text(for: words.shell)
            item.untested = change.isUntested ? true : nil
            return item
        }
    }

    init(remindingOf ignored: [Fault], in words: AlertText) {
        text = words.reminder(ignored: ignored)
        watcher = words.watcher
        reminder = Reminder(
            open: words.open.prefix(Self.maxItems).map { Item($0.fault, since: $0.since) },
            ignored: ignored.prefix(Self.maxItems).map { Item($0, since: nil) })
    }
}
