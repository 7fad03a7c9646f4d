internal import Addressing
internal import ControlAPI
internal import Glibc
internal import Gossip
internal import LeaseLedger
internal import Names
internal import POSIX

/// Reads and writes feltd's files for names. Nothing is synced: they are in the run directory, and end with a reboot.
struct NameStore {
    private let files: NameFiles
    private let suffix: String
    private var savedLists: [NodeID: DocumentStamp] = [:]
    /// The names of each machine's hosts files, unless they have to be written.
    private var hostsFiles: [NodeID: [String]] = [:]
    /// What was last written to the hosts files with the machines' own names.
    private var machineFiles: [String: String] = [:]
    /// What was last read from names.d, by path.
    private var sourceTexts: [String: String] = [:]
    /// Nil until `addresses` has parsed those texts.
    private var entriesForRules: (sources: Set<String>, entries: [NameList.Entry])?

    private static let maxSources = 1_024
    /// Bytes of all sources together.
    private static let longestSources = 1 << 20

    init(files: NameFiles, suffix: String) { (self.files, self.suffix) = (files, suffix) }

    /// The lists that an earlier instance has saved. Their signatures are not verified.
    func readLists() -> [SignedDocument] {
        Files.entries(of: files.lists).compactMap { try? SignedDocument(encoded: Files.read("\(files.lists)/\($0)")) }
    }

    /// The names of this machine's containers, and why some of their files cannot be read.
    mutating func readSources(of machine: String, guests: [NameList.Entry], in subnets: [AnyIPBlock]) -> (
        list: NameList, problems: [String]
    ) {
        let paths = Files.entries(of: files.sources).filter { !$0.hasPrefix(".") && !$0.hasSuffix("~") }.sorted()
            .map { "\(files.sources)/\($0)" }
        var (texts, problems, room) = ([String: String](), [String](), Self.longestSources)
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
        let spelling = NameSpelling(suffix: suffix, machine: machine)
        sourceTexts = texts
        entriesForRules = nil
        return (NameList(sources: texts, guests: guests, in: subnets, spelling: spelling), problems)
    }

    /// The addresses that have these names, for allow rules. Unhealthy containers count. Those of a watcher that has ended
    /// do not, because their addresses may have passed to other containers.
    mutating func addresses(named names: Set<String>, in situation: NameKeeper.Situation) -> [String: Set<AnyIPAddress>]
    {
        guard !names.isEmpty else { return [:] }
        let current = sourceTexts.filter {
            !files.isAbandoned(source: String($0.key.dropFirst(files.sources.count + 1)))
        }
        if entriesForRules?.sources != Set(current.keys) {
            let texts = current.mapValues { ("\n" + $0).replacing("\n" + NameFiles.unhealthyMark, with: "\n") }
            let list = NameList(
                sources: texts, guests: situation.guests.filter { $0.guest == .device }, in: situation.ownSubnets,
                spelling: NameSpelling(suffix: suffix, machine: situation.ownName))
            entriesForRules = (Set(current.keys), list.entries)
        }
        let entries = (entriesForRules?.entries ?? []).filter { names.contains($0.label.description) }
        return Dictionary(grouping: entries, by: \.label.description).mapValues { Set($0.map(\.address)) }
    }

    /// Makes the saved lists and the hosts files equal to the directory. After a failure, the next call does the rest.
    /// - Parameter machines: the texts of the hosts files with the machines' own names.
    mutating func write(_ directory: NameDirectory, changed: Set<NodeID>, machines: [String: String])
        throws(SystemFailure)
    {
        for node in changed { hostsFiles[node] = nil }
        let (hosts, lists) = (Set(Files.entries(of: files.hosts)), Set(Files.entries(of: files.lists)))
        // Live machines first, so that a name is never without an address while it passes to one of them.
        for (node, listing) in directory.listings.sorted(by: { $0.value.machine.isLive && !$1.value.machine.isLive }) {
            if hostsFiles[node]?.allSatisfy({ hosts.contains($0) }) != true {
                let texts = directory.hosts(of: node, suffix: suffix)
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
