internal import Addressing
internal import ControlAPI
internal import Formats
internal import Glibc
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import Names
internal import Node
internal import POSIX
internal import StateFiles

/// Reads and writes feltd's files for names. Nothing is synced: they are in the run directory, and end with a reboot.
struct NameStore {
    private let files: NameFiles
    private let suffix: String
    private var savedLists: [NodeID: DocumentStamp] = [:]
    private var savedChoices: [ScopedName: NameChoice]?
    /// The names of each machine's hosts files, unless they have to be written.
    private var hostsFiles: [NodeID: [String]] = [:]
    /// The text last written to each hosts file with the machines' own names, by file name.
    private var machineFiles: [String: String] = [:]
    /// The text last read from each file in names.d, by path.
    private var sourceTexts: [String: String] = [:]
    /// When the watcher of each source was last seen running.
    private var lastWatched: [String: ContinuousClock.Instant] = [:]
    /// The sources whose watcher has ended.
    private(set) var staleSources: Set<String> = []

    /// A watcher that restarts within this time closes no container. Two checks, a second apart, exceed it.
    private static let restartTime = Duration.milliseconds(1_500)
    private static let maxSources = 1_024
    /// Bytes of all sources together.
    private static let maxSourceBytes = 1 << 20

    init(files: NameFiles, suffix: String) {
        self.files = files
        self.suffix = suffix
    }

    /// The lists that an earlier instance has saved. Their signatures are not verified.
    func readLists() -> [SignedDocument] {
        Files.entries(of: files.lists).compactMap { try? SignedDocument(encoded: Files.read("\(files.lists)/\($0)")) }
    }

    /// The choices that an earlier instance has saved since the boot.
    func readChoices() -> [ScopedName: NameChoice]? {
        (try? Files.read(files.choices, limit: NameArchive.maxBytes)).flatMap(NameSnapshot.init(encoded:))?.choices
    }

    /// The state that an earlier instance has saved since the boot.
    func readSavedAnswers() -> SavedAnswers {
        SavedAnswers(text: String(decoding: (try? Files.read(files.savedAnswers)) ?? [], as: UTF8.self))
    }

    func write(_ answers: SavedAnswers) throws(SystemFailure) {
        if answers.isEmpty {
            unlink(files.savedAnswers)
        } else {
            try NameFiles.replace(files.savedAnswers, with: Array(answers.text.utf8))
        }
    }

    /// Reads names.d.
    /// - Returns: why some of its files cannot be read.
    mutating func readSources() -> [String] {
        let paths = Files.entries(of: files.sources).filter { !$0.hasPrefix(".") && !$0.hasSuffix("~") }.sorted()
            .map { "\(files.sources)/\($0)" }
        var (texts, problems, room) = ([String: String](), [String](), Self.maxSourceBytes)
        if paths.count > Self.maxSources {
            problems.append("\(files.sources): only the first \(Self.maxSources) files are read; merge them")
        }
        for (_, path) in paths.prefix(Self.maxSources).map({ (Files.size(of: $0) ?? 0, $0) }).sorted(by: <) {
            var status = stat()
            if stat(path, &status) == 0, status.st_mode & S_IFMT != S_IFREG {
                problems.append("\(path) is not a regular file; remove it")
                continue
            }
            do {
                texts[path] = try InputFile.text(path, limit: room)
                room = max(0, room - Int(status.st_size))
            } catch {
                if error.code == EFBIG {
                    problems.append("\(path) exceeds the limit of 1 MiB for all files in its folder; shorten it")
                } else if Files.exists(path) {
                    problems.append("\(path) cannot be read: \(error.reason); make it a file of mode 0644")
                }
            }
        }
        sourceTexts = texts
        return problems
    }

    /// Looks for watchers that have ended. Their addresses may have passed to other containers.
    /// - Returns: whether `staleSources` has changed.
    mutating func checkWatchers() -> Bool {
        let (now, previous) = (ContinuousClock.now, staleSources)
        lastWatched = lastWatched.filter { now - $0.value < Self.restartTime }
        for path in sourceTexts.keys where !files.isAbandoned(source: String(path.dropFirst(files.sources.count + 1))) {
            lastWatched[path] = now
        }
        staleSources = Set(sourceTexts.keys).subtracting(lastWatched.keys)
        return staleSources != previous
    }

    /// The names that this machine publishes.
    func list(in situation: NameSituation) -> NameList {
        var list = NameList(
            sources: sourceTexts, stale: situation.rules == .forContainers ? staleSources : [],
            guests: situation.guests,
            in: situation.ownSubnets, spelling: NameSpelling(suffix: suffix, machine: situation.ownName))
        // The watcher of 0.5.1 passes no label on, and an upgrade restarts it after feltd.
        list.marksReplicas = NameFiles.runtimes.allSatisfy { runtime in
            sourceTexts["\(files.sources)/\(runtime)"].map { $0.isEmpty || $0.hasPrefix(NameFiles.watcherHeader) }
                ?? true
        }
        return list
    }

    /// The containers' addresses by name, for allow rules. Unhealthy containers count, and stale sources do not.
    func addresses(on machine: String, in subnets: [AnyIPBlock]) -> [String: Set<AnyIPAddress>] {
        let texts = sourceTexts.filter { !staleSources.contains($0.key) }
            .mapValues { ("\n" + $0).replacing("\n" + NameFiles.unhealthyMark, with: "\n") }
        let list = NameList(sources: texts, in: subnets, spelling: NameSpelling(suffix: suffix, machine: machine))
        return Dictionary(grouping: list.entries, by: \.label.description).mapValues { Set($0.map(\.address)) }
    }

    /// The addresses of the containers that are on Felt's network and on another one.
    /// - Parameter inKernel: the addresses of each container. They confirm a stale source, whose addresses may have passed
    ///   to other containers.
    func connectedAddresses(inKernel: () -> [Set<AnyIPAddress>]) -> Set<AnyIPAddress> {
        var (connected, unconfirmed) = (Set<AnyIPAddress>(), [[AnyIPAddress]]())
        for (path, text) in sourceTexts {
            for line in text.split(whereSeparator: \.isNewline) where line.hasPrefix(NameFiles.connectedMark) {
                let addresses = line.split(whereSeparator: \.isWhitespace).compactMap { try? AnyIPAddress(parsing: $0) }
                if staleSources.contains(path) { unconfirmed.append(addresses) } else { connected.formUnion(addresses) }
            }
        }
        for container in unconfirmed.isEmpty ? [] : inKernel() {
            for addresses in unconfirmed where addresses.first.map(container.contains) == true {
                connected.formUnion(container.intersection(addresses))
            }
        }
        return connected
    }

    /// The names that a Compose service shares with containers or devices outside its project.
    func sharedNames(in situation: NameSituation) -> [SharedName] {
        let services = ServiceNames(sources: sourceTexts.values)
        guard !services.isEmpty else { return [] }
        var named = addresses(on: situation.ownName, in: situation.ownSubnets)
        for device in situation.guests where device.guest == .device {
            named[device.label.description, default: []].insert(device.address)
        }
        return services.shared(among: named, opened: situation.openedNames)
    }

    /// Makes the saved lists and the hosts files equal to the directory. After a failure, the next call does the rest.
    /// - Parameter machines: the texts of the hosts files with the machines' own names.
    mutating func write(_ directory: NameDirectory, changed: Set<NodeID>, machines: [String: String])
        throws(SystemFailure)
    {
        for node in changed { hostsFiles[node] = nil }
        if directory.choices != savedChoices {
            try NameFiles.replace(files.choices, with: NameSnapshot(choices: directory.choices).encoded)
            savedChoices = directory.choices
        }
        let (hosts, lists) = (Set(Files.entries(of: files.hosts)), Set(Files.entries(of: files.lists)))
        // Live machines first, so that a name is never without an address while it passes to one of them.
        for (node, listing) in directory.listings.sorted(by: { $0.value.machine.isLive && !$1.value.machine.isLive }) {
            if hostsFiles[node]?.allSatisfy({ hosts.contains($0) }) != true {
                let texts = directory.hosts(of: node, suffix: suffix, wildcard: Dnsmasq.wildcardLabel)
                for (name, text) in texts { try NameFiles.replace("\(files.hosts)/\(name)", with: Array(text.utf8)) }
                hostsFiles[node] = Array(texts.keys)
            }
            if savedLists[node] != listing.machine.list.stamp || !lists.contains("\(node)") {
                try NameFiles.replace("\(files.lists)/\(node)", with: listing.machine.list.encoded)
            }
        }
        savedLists = directory.listings.mapValues(\.machine.list.stamp)
        for (name, text) in machines where machineFiles[name] != text || !hosts.contains(name) {
            try NameFiles.replace("\(files.hosts)/\(name)", with: Array(text.utf8))
        }
        machineFiles = machines
        for name in hosts.subtracting(hostsFiles.values.joined()).subtracting(machines.keys) {
            unlink("\(files.hosts)/\(name)")
        }
        for name in lists.subtracting(savedLists.keys.map(\.description)) { unlink("\(files.lists)/\(name)") }
    }
}
