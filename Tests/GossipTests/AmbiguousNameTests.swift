import Addressing
import Gossip
import LeaseLedger
import Names
import TestSeed
import Testing

/// One machine's view of a cluster over time. Machine N is called mN, and its containers have 10.244.N.2.
private struct WatchedNames {
    enum State { case up, suspect, down, stopped }

    private(set) var directory = NameDirectory(own: id(99))
    private var machines: [NodeID: NameDirectory.Machine] = [:]
    private var names = MachineNames()
    var delay = NewsDelay()
    private var awaited: Set<NodeID> = []
    private var now = Instant.zero

    static let replica = "db # felt.shared=true"

    static func id(_ number: Int) -> NodeID { NodeID(bits: UInt128(number) << 64) }

    mutating func run(
        _ words: String, on number: Int, called name: String? = nil, groups: [String] = [],
        isFormerRelease: Bool = false
    ) {
        let subnets = [try? AnyIPBlock(parsing: "10.244.\(number).0/24")].compactMap(\.self)
        var list = NameList(sources: ["": words.isEmpty ? "" : "10.244.\(number).2 \(words)"], in: subnets)
        list.marksReplicas = !isFormerRelease
        let id = DocumentID(.names, author: Self.id(number))
        let document = SignedDocument(id, generation: 1, counter: 1, body: list.encoded) { _ in
            Array(repeating: 0, count: SignedRecord.signatureLength)
        }
        machines[id.author] = .init(list: document, name: name ?? "m\(number)", subnets: subnets, isLive: true)
        machines[id.author]?.delay = delay
        machines[id.author]?.groups = groups.compactMap { NameLabel($0) }
        wait(0)
    }

    mutating func set(_ numbers: Int..., to state: State, lastHeard secondsAgo: Double? = nil) {
        for number in numbers {
            machines[Self.id(number)]?.isLive = [.up, .suspect].contains(state)
            machines[Self.id(number)]?.lastHeard = secondsAgo.map { now + .seconds(-$0) }
            machines[Self.id(number)]?.isInDoubt = [.suspect, .down].contains(state)
        }
        wait(0)
    }

    mutating func forget(_ number: Int) {
        machines[Self.id(number)] = nil
        wait(0)
    }

    mutating func nameMachines(_ numbers: Int..., disputed: [String] = []) {
        names = MachineNames(disputed: Set(disputed.compactMap { NameLabel($0) }))
        for number in numbers {
            let installation = Installation(name: "m\(number)", isLive: true, lastHeard: nil)
            names.add(Self.id(number), installation, at: IPv4Address(bits: 0x0AF4_0000 | UInt32(number) << 8))
        }
        wait(0)
    }

    /// Lets time pass. As in the daemon, only a change or a deadline causes an update.
    mutating func wait(_ seconds: Double) {
        now = now + .seconds(seconds)
        guard seconds == 0 || directory.nextDeadline.map({ $0 <= now }) == true else { return }
        _ = directory.update(machines, names: names, awaited: awaited.subtracting(machines.keys), at: now)
    }

    /// Each machine's list is awaited until it is given again.
    mutating func boot() throws {
        awaited = Set(machines.keys)
        machines = [:]
        try restart()
    }

    mutating func restart() throws {
        let snapshot = try #require(NameSnapshot(encoded: directory.snapshot.encoded))
        directory = NameDirectory(own: Self.id(99), choices: snapshot.choices)
        wait(0)
    }

    /// The numbers of the machines whose containers are in the answer.
    subscript(name: String) -> [Int] {
        let files = directory.listings.keys.flatMap { directory.hosts(of: $0, suffix: "x").values }
        let lines = files.flatMap { $0.split(separator: "\n") }.map { $0.split(separator: " ") }
        return lines.filter { $0.contains("\(name).x") }.compactMap { Int($0[0].split(separator: ".")[2]) }.sorted()
    }

    func refusal(of name: String) -> String? {
        ScopedName(parsing: name).flatMap { directory.refusal(of: $0, suffix: "x") }
    }

    /// Clients have used the db on m1, and an unrelated one has run on m2 for a minute.
    static func contested() -> WatchedNames {
        var names = WatchedNames()
        names.run("db", on: 1)
        names.wait(60)
        names.run("db", on: 2)
        names.wait(60)
        return names
    }
}

@Suite struct AmbiguousNameTests {
    @Test func `unrelated containers leave the bare name without an answer, and keep their own`() {
        let names = WatchedNames.contested()
        #expect(names["db"] == [])
        #expect(names["db.m1"] == [1])
        #expect(names["db.m2"] == [2])
        #expect(names.refusal(of: "db")?.contains("use db.m1.x or db.m2.x. ") == true)
        #expect(names.refusal(of: "db")?.contains("felt.shared=true") == true)
        #expect(names.refusal(of: "db.m1") == nil)
        #expect(names.refusal(of: "web") == nil)
    }

    @Test func `replicas share a name, also with the former release, until a stranger takes it`() {
        var names = WatchedNames()
        names.run(WatchedNames.replica, on: 1)
        names.run("db", on: 2, isFormerRelease: true)
        #expect(names["db"] == [1, 2])
        names.run(WatchedNames.replica, on: 2)
        #expect(names["db"] == [1, 2])
        names.run("db", on: 3)
        #expect(names["db"] == [])
        names.wait(60)
        names.run("", on: 3)
        #expect(names["db"] == [1, 2])
    }

    @Test(arguments: ["db", WatchedNames.replica])
    func `a restart does not hand the name over, but ten minutes do`(stranger: String) {
        var names = WatchedNames.contested()
        names.run(stranger, on: 2)
        names.run("", on: 1)
        #expect(names["db"] == [])
        #expect(names.refusal(of: "db")?.contains("less than ten minutes ago") == true)
        names.wait(590)
        names.run("db", on: 1)
        names.wait(5)
        names.run("", on: 1)
        names.wait(599)
        #expect(names["db"] == [])
        names.wait(1)
        #expect(names["db"] == [2])
        #expect(names.directory.choices.isEmpty)
    }

    @Test func `a reboot of the first machine does not hand the name over`() {
        var names = WatchedNames.contested()
        names.set(1, to: .suspect)
        names.wait(3)
        names.set(1, to: .down)
        #expect(names["db"] == [])
        names.wait(60)
        names.run("", on: 1)
        #expect(names["db"] == [])
    }

    @Test func `a machine that says that it stops has had the name until then`() {
        var names = WatchedNames()
        names.run("db", on: 1)
        names.run("db", on: 2)
        names.wait(2)
        names.set(1, to: .stopped)
        #expect(names["db"] == [])
    }

    @Test func `the earlier machine answers at once, and a stranger that restarts beside it gets nothing`() {
        var names = WatchedNames.contested()
        names.run("", on: 2)
        #expect(names["db"] == [1])
        names.wait(30)
        names.run("", on: 1)
        names.run("db", on: 2)
        #expect(names["db"] == [])
    }

    @Test func `a machine that has never answered waits ten minutes for either`() {
        var names = WatchedNames()
        names.run("db", on: 1)
        names.set(1, to: .down)
        names.run("", on: 1)
        names.wait(60)
        names.run("db", on: 2)
        names.run("db", on: 3)
        names.wait(60)
        names.run("", on: 2)
        #expect(names["db"] == [])
        names.wait(600)
        #expect(names["db"] == [3])
    }

    @Test func `the label ends an ambiguity at once, although each container is made again`() {
        var names = WatchedNames.contested()
        for number in [2, 1] {
            names.run("", on: number)
            names.wait(5)
            names.run(WatchedNames.replica, on: number)
            names.wait(5)
        }
        #expect(names["db"] == [1, 2])
    }

    @Test func `a restart of feltd forgets neither the earlier machine nor the hold`() throws {
        var names = WatchedNames.contested()
        try names.restart()
        names.run("", on: 1)
        #expect(names["db"] == [])
        try names.restart()
        #expect(names["db"] == [])
        names.run("", on: 2)
        names.run("db", on: 1)
        #expect(names["db"] == [1])
    }

    @Test func `after a boot, the list that arrives first does not get the name`() throws {
        var names = WatchedNames.contested()
        try names.boot()
        names.run("db", on: 2)
        #expect(names["db"] == [])
        #expect(names["db.m2"] == [2])
        names.run("", on: 1)
        #expect(names["db"] == [])
        names.run("", on: 2)
        names.run("db", on: 1)
        #expect(names["db"] == [1])
    }

    @Test func `a list from before the boot stands in only while the uplink is missing, or its machine sends none`() {
        let lists = WatchedNames.contested().directory.snapshot.lists
        let archived = ArchivedLists(lists, beside: [], at: .zero)
        func due(after seconds: Int, beside held: [SignedDocument] = [], heard: [Int] = [], inLAN: [Int] = [])
            -> [NodeID]
        {
            let due = archived.due(
                beside: held, at: .zero + .seconds(seconds), heard: Set(heard.map(WatchedNames.id)),
                hasUplink: heard.contains { !inLAN.contains($0) },
                sharesLAN: { inLAN.map(WatchedNames.id).contains($0) })
            return due.map(\.stamp.id.author).sorted()
        }
        #expect(due(after: 2) == [])
        #expect(due(after: 3) == [1, 2].map(WatchedNames.id))
        #expect(due(after: 3, heard: [1]) == [])
        #expect(due(after: 3, heard: [1], inLAN: [1]) == [WatchedNames.id(2)])
        #expect(due(after: 15, heard: [1]) == [WatchedNames.id(1)])
        #expect(due(after: 15, beside: lists) == [])
        #expect(due(after: 15, inLAN: [1, 2]) == [])
        #expect(archived.awaited(beside: [], at: .zero + .seconds(19)).count == 2)
        #expect(archived.awaited(beside: [], at: .zero + .seconds(20)) == [])
        #expect(ArchivedLists(lists, beside: lists, at: .zero).deadlines == [])
    }

    @Test func `a move works at once, even if the news arrives in the wrong order`() {
        var names = WatchedNames()
        names.run("db", on: 1)
        names.wait(60)
        names.run("", on: 1)
        names.run("db", on: 2)
        #expect(names["db"] == [2])
        names.wait(60)
        names.run("db", on: 3)
        names.wait(0.6)
        names.run("", on: 2)
        #expect(names["db"] == [3])
    }

    @Test(arguments: [
        (NewsDelay(), 1), (NewsDelay(roundTrip: .milliseconds(700)), 10), (NewsDelay(isMetered: true), 15),
        (NewsDelay(isHereMetered: true), 15),
    ])
    func `the news of a move may be as late as the link makes it`(delay: NewsDelay, limit: Double) {
        for (overlap, answer) in [(limit * 0.9, [2]), (limit * 1.1, [])] {
            var names = WatchedNames()
            names.delay = delay
            names.run("db", on: 1)
            names.run("db", on: 2)
            names.wait(overlap)
            names.run("", on: 1)
            #expect(names["db"] == answer)
        }
    }

    @Test(arguments: [
        (NewsDelay(), 12, 14, [2]), (NewsDelay(), 12, 8, []), (NewsDelay(isMetered: true), 300, 400, [2]),
        (NewsDelay(isMetered: true), 500, 600, []), (NewsDelay(isHereMetered: true), 130, 400, [2]),
    ])
    func `a crash is a failover unless the machine has run beside the other`(
        delay: NewsDelay, noticedAfter: Double, lastHeard: Double, answer: [Int]
    ) {
        var names = WatchedNames()
        names.delay = delay
        names.run("db", on: 1)
        names.wait(600)
        names.run("db", on: 2)
        names.wait(noticedAfter)
        names.set(1, to: .down, lastHeard: lastHeard)
        #expect(names["db"] == answer)
    }

    @Test func `containers that only counted as replicas until an upgrade do not hand the name over`() {
        var names = WatchedNames()
        for number in [1, 2] { names.run("db", on: number, isFormerRelease: true) }
        names.run("db", on: 1)
        names.wait(60)
        names.run("", on: 1)
        #expect(names["db"] == [])
        names.run(WatchedNames.replica, on: 1)
        #expect(names["db"] == [1, 2])
    }

    @Test func `a failover works as soon as the failure is known`() {
        var names = WatchedNames()
        names.run("db", on: 1)
        names.wait(60)
        names.run("db", on: 2)
        names.wait(2)
        names.set(1, to: .suspect)
        names.wait(20)
        names.set(1, to: .down)
        #expect(names["db"] == [2])

        // The uplink fails, and returns.
        names.wait(60)
        names.set(2, to: .down)
        #expect(names["db"] == [2])
        names.wait(60)
        names.set(2, to: .up)
        #expect(names["db"] == [2])
    }

    @Test func `a move that happened while this machine was cut off works at once`() {
        var names = WatchedNames()
        names.run("db", on: 1)
        names.set(1, to: .down)
        names.wait(3_600)
        names.set(1, to: .up)
        names.run("db", on: 2)
        names.wait(3)
        names.run("", on: 1)
        #expect(names["db"] == [2])
    }

    @Test func `an outage of the uplink does not end an ambiguity`() {
        var names = WatchedNames.contested()
        names.set(1, 2, to: .down)
        names.wait(3_600)
        #expect(names["db"] == [])
        names.set(2, to: .up)
        #expect(names["db"] == [])
    }

    @Test func `a name does not wait for a machine that has left the cluster`() {
        var names = WatchedNames.contested()
        names.set(1, to: .down)
        names.forget(1)
        #expect(names["db"] == [2])
    }

    @Test func `two machines with one name do not share their containers' names`() {
        var names = WatchedNames()
        names.run("db web", on: 1, called: "pi")
        names.run("db", on: 2, called: "pi.lan")
        #expect(names["db.pi"] == [])
        #expect(names["web.pi"] == [1])
        #expect(names.refusal(of: "db.pi")?.contains("give the machines different names") == true)
    }

    @Test func `a group's name follows the same rule, and moves with the group`() {
        var names = WatchedNames()
        names.run("db *.db", on: 1, groups: ["live", "north"])
        names.run("db", on: 2, groups: ["north"])
        #expect(names["db.live"] == [1])
        #expect(names["*.db.live"] == [1])
        #expect(names["db.north"] == [])
        names.wait(60)
        names.run("db", on: 2, groups: ["live", "north"])
        #expect(names["db.live"] == [])
        #expect(names.refusal(of: "db.live")?.contains("leave only one of the machines in the group") == true)
        names.wait(60)
        names.run("", on: 1, groups: ["live", "north"])
        #expect(names["db.live"] == [])
        names.run("", on: 1, groups: ["north"])
        #expect(names["db.live"] == [2])
        #expect(names["db.north"] == [])
    }

    @Test func `a machine's name goes to no container but its own`() throws {
        var names = WatchedNames()
        let label = try #require(NameLabel("m1"))
        names.run("m1", on: 2)
        #expect(names["m1"] == [2])
        names.nameMachines(1, 2)
        #expect(names["m1"] == [])
        #expect(names["m1.m2"] == [2])
        #expect(!names.directory.isTaken(label))
        names.run("m1", on: 1)
        #expect(names["m1"] == [1])
        #expect(names.directory.isTaken(label))
    }

    @Test func `a disputed name leads nowhere, not even to a container`() {
        var names = WatchedNames()
        names.run("db m1", on: 1)
        names.nameMachines(1, disputed: ["m1"])
        #expect(names["db.m1"] == [])
        #expect(names["m1"] == [])
        #expect(names["db"] == [1])
        names.nameMachines(1)
        #expect(names["db.m1"] == [1])
    }

    @Test func `whatever happens, an answer never has two machines unless all are replicas`() throws {
        var random = SplitMix64(seed: testSeed)
        var names = WatchedNames()
        var replicas: Set<Int> = []
        var down: Set<Int> = []
        for _ in 0..<2_000 {
            let number = Int.random(in: 1...4, using: &random)
            switch Int.random(in: 0..<8, using: &random) {
            case 0:
                names.set(number, to: .down)
                down.insert(number)
            case 1: try names.restart()
            case 2: names.wait(.random(in: 0.1...400, using: &random))
            case let kind:
                let words = ["", "db", WatchedNames.replica][kind % 3]
                names.run(words, on: number)
                down.remove(number)
                if words == WatchedNames.replica { replicas.insert(number) } else { replicas.remove(number) }
            }
            let answer = names["db"]
            #expect(
                answer.count < 2 || replicas.isSuperset(of: answer) || down.isSuperset(of: answer), "seed \(testSeed)")
        }
    }

    @Test(arguments: [
        ("web # felt.shared=true", true, 0), ("web #FELT.SHARED=True, since May", true, 0),
        ("web\n10.244.1.2 web # felt.shared=true", true, 0), ("web # shared with the office", false, 0),
        ("web # felt.shared=false", false, 0), ("web # felt.shared", false, 1), ("web felt.shared=true", false, 1),
    ])
    func `a comment in names.d marks a replica`(words: String, isShared: Bool, problems: Int) throws {
        let subnets = [try AnyIPBlock(parsing: "10.244.1.0/24")]
        let list = NameList(sources: ["file": "10.244.1.2 \(words)\r\n"], in: subnets)
        #expect(NameList(encoded: list.encoded, in: subnets).entries.map(\.isShared) == [isShared])
        #expect(list.problems.count == problems)
    }

    @Test func `marks of replicas displace no name from a full list`() throws {
        let text = (0..<1_000).map { "10.244.1.2 web\($0) # felt.shared=true\n" }.joined()
        let list = NameList(sources: ["file": text], in: [try AnyIPBlock(parsing: "10.244.1.0/24")])
        #expect(list.entries.count == 1_000)
        #expect(list.encoded.count <= NameList.maxEncodedBytes)
        #expect(list.problems.count == 1)
    }

    @Test func `a snapshot with any damaged or missing byte is refused`() throws {
        let snapshot = WatchedNames.contested().directory.snapshot
        let bytes = snapshot.encoded
        #expect(Set(try #require(NameSnapshot(encoded: bytes)).lists) == Set(snapshot.lists))
        #expect(snapshot.lists.count == 2)
        for place in bytes.indices {
            var damaged = bytes
            damaged[place] ^= 0x10
            #expect(NameSnapshot(encoded: damaged) == nil)
            #expect(NameSnapshot(encoded: Array(bytes[..<place])) == nil)
        }
    }

    @Test(arguments: [(false, [2, 602, 1_202]), (true, [600, 1_200])])
    func `the disk is written only after a change, and at most every ten minutes`(isStored: Bool, expected: [Int]) {
        var schedule = SnapshotSchedule(isStored: isStored, at: .zero)
        var writes: [Int] = []
        for second in 0..<5_000 {
            let now = Instant.zero + .seconds(second)
            if second < 1_000 || second == 3_000 { schedule.noteChange(at: now) }
            if schedule.takeTurn(at: now, differs: { second < 3_000 }) { writes.append(second) }
        }
        #expect(writes == expected)
        #expect(schedule.due == nil)
    }
}
