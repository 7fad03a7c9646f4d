internal import Addressing
internal import ControlAPI
internal import Formats
internal import Glibc
internal import POSIX
internal import StateFiles
internal import Synchronization

/// A watcher's file in names.d, and the locks by which feltd and doctor tell whether it is current.
final class WatcherFile: Sendable {
    private struct State {
        var listed: [NamedAddress] = []
        /// Holds the lock that marks the file as an earlier watcher's.
        var startLock: Int32?
    }

    private let runtime: String
    private let files: NameFiles
    private let subnetFile: String
    private let state = Mutex(State())

    init(of runtime: String, runDirectory: String) {
        self.runtime = runtime
        files = NameFiles(runDirectory: runDirectory)
        subnetFile = runDirectory + "/subnet.env"
    }

    /// Takes one lock until the first `publish`, and one for as long as the process runs.
    func lock() throws {
        try? Files.makeDirectories(files.sources)
        let startLock = try take(files.startLock(of: runtime))
        state.withLock { $0.startLock = startLock }
        _ = try take(files.lock(of: runtime))
    }

    private func take(_ path: String) throws -> Int32 {
        let file = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0o644)
        guard file >= 0 else {
            throw ControlError(.failed, "\(files.sources): \(errorText(errno)); run as root, or name feltd's --socket")
        }
        guard lockf(file, F_TLOCK, 0) == 0 else {
            throw ControlError(.conflict, "another process publishes \(runtime)'s names already; one is enough")
        }
        return file
    }

    func publish(_ containers: [NamedAddress]) throws { try state.withLock { try write(containers, &$0) } }

    /// Removes the containers whose process has ended. A Docker that shuts down stops answering before it stops them.
    func dropEnded() {
        state.withLock { state in
            let running = state.listed.filter { $0.process.map(NamedAddress.isRunning) != false }
            if running.count < state.listed.count { try? write(running, &state) }
        }
    }

    private func write(_ containers: [NamedAddress], _ state: inout State) throws {
        let lease = try? LeaseVariables.read(subnetFile)
        guard let network = lease?.network else {
            throw ControlError(.unavailable, "feltd has not written \(subnetFile)")
        }
        let networks = [AnyIPBlock(network), lease?.ipv6Network].compactMap(\.self)
        let text = Self.text(of: containers, in: networks)
        let header = text.isEmpty ? "" : NameFiles.watcherHeader
        try NameFiles.replace("\(files.sources)/\(runtime)", with: Array((header + text).utf8))
        if let lock = state.startLock { close(lock) }
        state = State(listed: containers)
    }

    /// Returns the file's contents. Each name of an address in the cluster's network gets a line of its own, so that a
    /// bad name does not affect the others.
    static func text(of containers: [NamedAddress], in networks: [AnyIPBlock]) -> String {
        let lines = containers.flatMap { container -> [String] in
            guard let address = try? AnyIPAddress(parsing: container.address),
                networks[address.family]?.contains(address) == true
            else { return [] }
            let mark = container.isWithheld ? NameFiles.unhealthyMark : ""
            let end = container.isShared ? NameFiles.sharedMark + "\n" : "\n"
            let names = container.names.filter { !$0.isEmpty }.map(word).map { name in
                "\(mark)\(address) \(name)" + (container.hasSubdomains ? " *.\(name)" : "") + end
            }
            guard !container.origin.isEmpty, address.family == .v4 else { return names }
            let origin = container.origin.map(word).joined(separator: " ")
            return names + ["\(NameFiles.containerMark)\(address) \(origin)\n"]
        }
        return Set(lines + containers.compactMap { connectedLine(of: $0.siblings, in: networks) }).sorted().joined()
    }

    /// Returns the line with a container's addresses. Nil unless it is on Felt's network and on another one.
    private static func connectedLine(of addresses: [AnyIPAddress], in networks: [AnyIPBlock]) -> String? {
        let inside = addresses.filter { networks[$0.family]?.contains($0) == true }
        let outside = addresses.filter { !inside.contains($0) }
        guard !inside.isEmpty, !outside.isEmpty || inside.count > Set(inside.map(\.family)).count else { return nil }
        return NameFiles.connectedMark + (inside + outside).map(\.description).joined(separator: " ") + "\n"
    }

    /// Users choose names and labels, so each must stay one word. feltd reports those that are not ASCII.
    private static func word(_ name: String) -> String {
        String(
            name.unicodeScalars.prefix(160).map { scalar -> Character in
                let character = Character(scalar)
                guard scalar.isASCII else { return character.isLetter ? character : "?" }
                return character.isOfPlainName || character == "." ? character : "-"
            })
    }
}
