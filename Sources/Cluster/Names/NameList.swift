package import Addressing
internal import Gossip
internal import LeaseLedger

/// A label of a domain name: 1 to 63 characters of `a-z0-9_-`. It is safe in a hosts file, a terminal and a web page.
package struct NameLabel: Hashable, Sendable, CustomStringConvertible {
    package let description: String

    package static let maxBytes = 63

    /// Ignores case, and turns other ASCII characters into `-`. Nil if the text is empty, too long or not ASCII.
    package init?(_ text: some StringProtocol) {
        guard text.utf8.prefix(Self.maxBytes).allSatisfy({ $0 < 0x80 }) else { return nil }
        let bytes = text.unicodeScalars.prefix(Self.maxBytes + 1).map { scalar -> UInt8 in
            let byte = UInt8(clamping: scalar.value)
            if (UInt8(ascii: "A")...UInt8(ascii: "Z")).contains(byte) { return byte | 0x20 }
            return Self.isAllowed(byte) ? byte : UInt8(ascii: "-")
        }
        self.init(exactly: bytes[...])
    }

    /// A machine's label is its name up to the first dot.
    package init?(machine name: String) { self.init(name.prefix { $0 != "." }) }

    fileprivate init?(exactly bytes: ArraySlice<UInt8>) {
        guard (1...Self.maxBytes).contains(bytes.count), bytes.allSatisfy(Self.isAllowed) else { return nil }
        description = String(decoding: bytes, as: UTF8.self)
    }

    private static func isAllowed(_ byte: UInt8) -> Bool {
        switch Unicode.Scalar(byte) {
        case "a"..."z", "0"..."9", "_", "-": true
        default: false
        }
    }
}

/// The names of one machine's containers. Each is encoded as: address · length 1 · label.
///
/// A guest's name is followed by one with the label `!device` or `!client`, and that of a lost device also by `!lost`.
/// `!stale` follows a name whose watcher has ended, `!subdomains` one that has subdomains, and `!shared` that of a
/// replica. A reader skips the marks that it does not know. The list ends with a zero byte. Without it, as from 0.5.1,
/// all names count as those of replicas.
package struct NameList: Sendable {
    package struct Entry: Hashable, Sendable {
        package var label: NameLabel
        package var address: AnyIPAddress
        /// The kind of guest that has the name. Nil for a container.
        package var guest: GuestKind?
        /// Whether the entry is a device that its machine cannot reach.
        package var isLost: Bool
        /// Whether the watcher that wrote the name has ended, so that no allow rule opens it.
        package var isStale = false
        /// Whether every name below `NAME.MACHINE` has this address too.
        package var hasSubdomains = false
        /// Whether the container is a replica, which shares the name with those on other machines.
        package var isShared = false

        package init(label: NameLabel, address: AnyIPAddress, guest: GuestKind? = nil, isLost: Bool = false) {
            self.label = label
            self.address = address
            self.guest = guest
            self.isLost = isLost
        }

        fileprivate var unmarked: Entry { Entry(label: label, address: address) }

        /// The texts that follow the address in the encoded list.
        fileprivate var texts: [String] {
            [
                label.description, guest?.mark, isLost ? NameList.lostMark : nil, isStale ? NameList.staleMark : nil,
                hasSubdomains ? NameList.subdomainsMark : nil, isShared ? NameList.sharedMark : nil,
            ].compactMap(\.self)
        }
        fileprivate var encodedLength: Int { texts.reduce(0) { $0 + 2 + address.family.bitWidth / 8 + $1.utf8.count } }
    }

    package enum GuestKind: String, CaseIterable, Sendable {
        case device, client

        fileprivate var mark: String { "!\(rawValue)" }
    }

    /// A word `*.NAME` in a source.
    private struct Wildcard {
        let name: Entry
        let source: String
        let line: Int
    }

    private static let lostMark = "!lost"
    private static let staleMark = "!stale"
    private static let subdomainsMark = "!subdomains"
    private static let sharedMark = "!shared"
    private static let endMark: UInt8 = 0
    /// The maximum length of an encoded list, in bytes.
    package static let maxEncodedBytes = DocumentKind.names.maxBodyBytes
    /// The most bad lines that are reported for one source.
    private static let maxProblems = 5

    package private(set) var entries: [Entry] = []
    /// The reasons why parts of the sources were left out, one sentence each.
    package private(set) var problems: [String] = []
    /// Whether the sources could say which names are those of replicas. If not, all count as such.
    package var marksReplicas = true

    /// Reads a peer's list. Skips repeated entries, malformed labels, and addresses outside the peer's subnet.
    package init(encoded: [UInt8], in subnets: [AnyIPBlock]) {
        marksReplicas = encoded.last == Self.endMark
        var reader = ByteReader(encoded)
        var seen: Set<Entry> = []
        while let address = try? reader.address(), let length = try? reader.integer(UInt8.self),
            let bytes = try? reader.slice(Int(length))
        {
            if entries.last?.address == address, bytes.first == UInt8(ascii: "!") {
                let (mark, last) = (String(decoding: bytes, as: UTF8.self), entries.count - 1)
                if let kind = GuestKind.allCases.first(where: { $0.mark == mark }) { entries[last].guest = kind }
                if mark == Self.lostMark { entries[last].isLost = true }
                if mark == Self.staleMark { entries[last].isStale = true }
                if mark == Self.subdomainsMark { entries[last].hasSubdomains = true }
                if mark == Self.sharedMark { entries[last].isShared = true }
            }
            guard subnets[address.family]?.contains(address) == true, let label = NameLabel(exactly: bytes)
            else { continue }
            var entry = Entry(label: label, address: address)
            entry.isShared = !marksReplicas
            if seen.insert(entry).inserted { entries.append(entry) }
        }
    }

    /// Reads texts with lines of `ADDRESS NAME…`. Short texts come first, so that a long one cannot displace them.
    /// - Parameters:
    ///   - sources: the texts, by what problems call them.
    ///   - stale: the sources whose watcher has ended. They come last.
    ///   - guests: these come before all texts.
    package init(
        sources: [String: String], stale: Set<String> = [], guests: [Entry] = [], in subnets: [AnyIPBlock],
        spelling: NameSpelling = NameSpelling()
    ) {
        var seen = Set(guests.map(\.unmarked))
        var parser = LineParser(subnets: subnets, spelling: spelling)
        var room = Self.maxEncodedBytes - 1
        var replicas: [Entry] = []
        var wildcards: [Wildcard] = []
        for guest in guests where guest.encodedLength <= room {
            room -= guest.encodedLength
            entries.append(guest)
        }
        let ordered = sources.sorted { ($0.value.utf8.count, $0.key) < ($1.value.utf8.count, $1.key) }
        for (source, text) in ordered.filter({ !stale.contains($0.key) }) + ordered.filter({ stale.contains($0.key) }) {
            var (faults, excess) = (0, 0)
            let lines = text.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline)
            for (number, line) in zip(1..., lines) {
                let (found, problem) = parser.parse(line)
                let (isShared, labelProblem) = found.isEmpty ? (false, nil) : LineParser.sharing(in: line)
                if isShared { replicas += found.map(\.unmarked) }
                if let problem = problem ?? labelProblem {
                    faults += 1
                    if faults <= Self.maxProblems { problems.append("\(source), line \(number): \(problem)") }
                }
                for name in found where !seen.contains(name) {
                    guard !name.hasSubdomains else {
                        wildcards.append(Wildcard(name: name.unmarked, source: source, line: number))
                        continue
                    }
                    var entry = name
                    entry.isStale = stale.contains(source)
                    guard entry.encodedLength <= room else {
                        excess += 1
                        continue
                    }
                    room -= entry.encodedLength
                    seen.insert(name)
                    entries.append(entry)
                }
            }
            if faults > Self.maxProblems { problems.append("\(source): \(faults) lines are wrong in all") }
            if excess > 0 {
                problems.append(
                    "\(source): \(excess) of its names exceed a machine's limit of \(Self.maxEncodedBytes >> 10) KiB; "
                        + "use fewer or shorter names")
            }
        }
        addSubdomains(wildcards, room: markReplicas(Set(replicas), room: room))
        entries.sort { ($0.address, $0.label.description) < ($1.address, $1.label.description) }
    }

    /// Marks the names of replicas. This adds no name and displaces none.
    /// - Returns: the bytes that are still free in the encoded list.
    private mutating func markReplicas(_ replicas: Set<Entry>, room: Int) -> Int {
        var room = room
        for (place, entry) in entries.enumerated() where replicas.contains(entry.unmarked) {
            var marked = entry
            marked.isShared = true
            let growth = marked.encodedLength - entry.encodedLength
            guard growth <= room else {
                problems.append(
                    "the marks of replicas exceed a machine's limit of \(Self.maxEncodedBytes >> 10) KiB, from "
                        + "\(entry.label) on; use fewer or shorter names")
                break
            }
            room -= growth
            entries[place] = marked
        }
        return room
    }

    /// Marks the names that have a wildcard. This comes last and adds no name, so it cannot change what a rule opens.
    /// - Parameter room: the bytes that are still free in the encoded list.
    private mutating func addSubdomains(_ wildcards: [Wildcard], room: Int) {
        let places = Dictionary(zip(entries.map(\.unmarked), entries.indices)) { first, _ in first }
        var room = room
        var reported = 0
        func report(_ wildcard: Wildcard, _ problem: String) {
            reported += 1
            guard reported <= Self.maxProblems else { return }
            problems.append("\(wildcard.source), line \(wildcard.line): *.\(wildcard.name.label) \(problem)")
        }
        for wildcard in wildcards {
            guard let place = places[wildcard.name] else {
                report(wildcard, "needs the name \(wildcard.name.label) for the same address; write both")
                continue
            }
            var entry = entries[place]
            entry.hasSubdomains = true
            let growth = entry.encodedLength - entries[place].encodedLength
            guard growth <= room else {
                report(
                    wildcard,
                    "exceeds a machine's limit of \(Self.maxEncodedBytes >> 10) KiB; use fewer or shorter names")
                continue
            }
            room -= growth
            entries[place] = entry
        }
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        for entry in entries {
            for text in entry.texts {
                writer.address(entry.address)
                writer.text(text)
            }
        }
        if marksReplicas, !entries.isEmpty { writer.integer(Self.endMark) }
        return writer.bytes
    }
}

/// Reads lines of `ADDRESS NAME…`. As in hosts(5), a comment begins at any #. Commas separate names, too.
private struct LineParser {
    let subnets: [AnyIPBlock]
    let spelling: NameSpelling
    /// How each label was first written, and for which address.
    var origins: [NameLabel: (written: String, address: AnyIPAddress)] = [:]

    /// - Returns: the line's valid names, and its first problem. `*.NAME` gives an entry with `hasSubdomains`.
    mutating func parse(_ line: Substring) -> (entries: [NameList.Entry], problem: String?) {
        let words = line.prefix { $0 != "#" }.split { $0.isWhitespace || $0 == "," }
        guard let first = words.first else { return ([], nil) }
        guard let address = try? AnyIPAddress(parsing: first) else {
            return ([], "\(quoted(String(first))) is not an IP address; write ADDRESS NAME…")
        }
        guard words.count > 1 else { return ([], "\(address) has no name; write ADDRESS NAME…") }
        let subnet = subnets[address.family]
        guard subnet?.contains(address) == true else {
            let own = subnet?.description ?? "it has none"
            return ([], "\(address) is outside this machine's subnet (\(own)); name only its own containers")
        }
        var entries: [NameList.Entry] = []
        var problem: String?
        for word in words.dropFirst() {
            guard !word.lowercased().hasPrefix("felt.shared") else {
                return (entries, problem ?? "\(quoted(String(word))) is not a name; write it after a #")
            }
            do {
                var entry = NameList.Entry(label: try label(word, of: address), address: address)
                entry.hasSubdomains = word.hasPrefix(NameSpelling.wildcard)
                entries.append(entry)
            } catch {
                problem = problem ?? error.text
                if error.endsLine { break }
            }
        }
        return (entries, problem)
    }

    /// Reads `felt.shared=true` in the line's comment.
    static func sharing(in line: Substring) -> (isShared: Bool, problem: String?) {
        let key = "felt.shared"
        let words = line.drop { $0 != "#" }.lowercased().split { $0.isWhitespace || "#,".contains($0) }
        guard let word = words.first(where: { $0.hasPrefix(key) }) else { return (false, nil) }
        guard word == key + "=true" || word == key + "=false" else {
            return (false, "\(quoted(String(word))) is no label; write \(key)=true for a replica")
        }
        return (word == key + "=true", nil)
    }

    /// Refuses the second of two words such as my.app and my-app, unless they mean one container.
    private mutating func label(_ word: Substring, of address: AnyIPAddress) throws(NameSpelling.Problem) -> NameLabel {
        let (label, written) = try spelling.read(word)
        guard !word.hasPrefix(NameSpelling.wildcard) else { return label }
        let origin = origins[label] ?? (written, address)
        origins[label] = origin
        guard origin.written == written || origin.address == address || origin.address.family != address.family else {
            throw .init(text: "\(quoted(written)) and \(quoted(origin.written)) would both be \(label); rename one")
        }
        return label
    }
}
