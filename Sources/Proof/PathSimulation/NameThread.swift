internal import Addressing
internal import LeaseLedger
internal import Names
internal import Node

/// The decisions of feltd's thread for names, without its files: which list to publish, which addresses to answer, and
/// when to copy the lists to the disk.
struct NameThread {
    private var directory: NameDirectory
    private var schedule: SnapshotSchedule
    private var situation: NameSituation?
    private var ownList: [UInt8]?

    /// - Parameter saved: the run directory's lists, or else the disk's.
    init(own: NodeID, saved: NameSnapshot?, hasArchive: Bool, at now: Instant) {
        directory = NameDirectory(own: own, choices: saved?.choices ?? [:])
        schedule = SnapshotSchedule(isStored: hasArchive, at: now)
    }

    var nextDeadline: Instant? { [directory.nextDeadline, schedule.due].compactMap(\.self).min() }

    /// The lists in the run directory. Nil before the first round.
    var runSnapshot: NameSnapshot? {
        situation.map { _ in
            NameSnapshot(lists: directory.listings.values.map(\.machine.list), choices: directory.choices)
        }
    }

    /// What a clean stop writes to the disk. Nil while the disk has more than the directory.
    var lastSnapshot: NameSnapshot? { situation?.awaited.isEmpty == true ? directory.snapshot : nil }

    /// The lines of the hosts files.
    var answers: [(name: String, address: AnyIPAddress)] {
        let files = directory.listings.keys.sorted().flatMap { directory.hosts(of: $0, suffix: "felt").values }
        return files.flatMap { $0.split(separator: "\n") }.flatMap { line in
            let words = line.split(separator: " ")
            guard let address = try? AnyIPAddress(parsing: words[0]) else { return [(String, AnyIPAddress)]() }
            return words.dropFirst().map { (String($0.dropLast(".felt".count)), address) }
        }
    }

    /// Runs one round.
    /// - Parameter archived: what the disk has.
    /// - Returns: this machine's list if it has changed, and the snapshot for the disk if that is due.
    mutating func run(
        _ new: NameSituation?, containers: [AnyIPAddress: String], archived: NameSnapshot?, at now: Instant
    ) -> (list: [UInt8]?, snapshot: NameSnapshot?) {
        guard let situation = new ?? situation else { return (nil, nil) }
        self.situation = situation
        let choices = directory.choices
        let changed = directory.update(
            situation.machines, names: situation.machineNames, awaited: situation.awaited, at: now)
        if !changed.isEmpty || directory.choices != choices { schedule.noteChange(at: now) }
        let isDue = schedule.takeTurn(at: now) { [directory] in directory.snapshot.encoded != archived?.encoded }
        let source = containers.sorted { $0.key < $1.key }.map { "\($0) \($1)\n" }.joined()
        let list = NameList(sources: ["runtime": source], in: situation.ownSubnets).encoded
        defer { ownList = list }
        return (list == ownList ? nil : list, isDue ? directory.snapshot : nil)
    }
}
