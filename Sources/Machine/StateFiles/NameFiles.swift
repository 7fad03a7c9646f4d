internal import Addressing
internal import Glibc
package import POSIX

/// The files in the run directory through which feltd, the watchers and dnsmasq exchange names.
package struct NameFiles: Sendable {
    /// Watchers and scripts write here.
    package let sources: String
    /// dnsmasq reads here. It would miss all changes if the folder was replaced.
    package let hosts: String
    /// The folder that holds each machine's signed list.
    package let lists: String
    /// The machines to which ambiguous names have led.
    package let choices: String
    /// Exists while feltd waits for lists after a boot. The relay then holds queries for unknown names.
    package let loading: String
    /// Exists while clients may have addresses from before the boot. The relay then reports its answers.
    package let savedAnswers: String
    private let reports: String
    /// `SUFFIX PORT`, once queries are diverted.
    package let server: String

    /// Begins a watcher's file in `sources`, unless that is empty.
    package static let watcherHeader = "# Written by `leasectl names watch`.\n"
    /// Ends a line in `sources` whose names are those of a replica.
    package static let sharedMark = " # felt.shared=true"
    /// Begins a line in `sources` whose name counts for allow rules, but not for DNS.
    package static let unhealthyMark = "#unhealthy "
    /// Begins a line in `sources` that says whose address it is: `ADDRESS CONTAINER [PROJECT [SERVICE]]`, with Compose's
    /// project and service. It gives no name.
    package static let containerMark = "#container "
    /// Begins a line in `sources` with all addresses of a container that is on Felt's network and on another one. The
    /// first is in the cluster's network. The filter lets the others reach other machines.
    package static let connectedMark = "#connected "

    package init(runDirectory: String) {
        sources = runDirectory + "/names.d"
        hosts = runDirectory + "/hosts"
        lists = runDirectory + "/name-lists"
        choices = runDirectory + "/name-choices"
        loading = runDirectory + "/names-loading"
        savedAnswers = runDirectory + "/saved-answers"
        reports = runDirectory + "/name-refusals"
        server = runDirectory + "/name-server"
    }

    /// Opens the pipe from the relay to feltd. A line is `NAME` for a query without an answer, or
    /// `NAME CLIENT ADDRESS…` for an answer.
    ///
    /// Opens it for both directions, so that it works whether or not the other end runs. Makes it if it is missing.
    package func openReports() -> Descriptor? {
        mkfifo(reports, 0o600)
        return try? Descriptor(opening: reports, flags: O_RDWR | O_NONBLOCK)
    }

    /// The suffix and the port in the file `server`. Nil until queries are diverted.
    package var diverted: (suffix: String, port: UInt16)? {
        let words = String(decoding: (try? Files.read(server, limit: 256)) ?? [], as: UTF8.self)
            .split(whereSeparator: \.isWhitespace)
        guard words.count == 2, let port = UInt16(words[1]) else { return nil }
        return (String(words[0]), port)
    }

    /// The file that a runtime's watcher keeps locked while it runs.
    package func lock(of runtime: String) -> String { "\(sources)/.\(runtime).lock" }

    /// The file that it keeps locked until it has listed the containers for the first time.
    package func startLock(of runtime: String) -> String { "\(sources)/.\(runtime).starting" }

    /// Whether the source was written by a watcher that has ended since.
    package func isAbandoned(source: String) -> Bool {
        Self.isLocked(lock(of: source)) == false || Self.isLocked(startLock(of: source)) == true
    }

    /// Whether the watcher of any runtime runs.
    package var isWatched: Bool { Self.runtimes.contains { Self.isLocked(lock(of: $0)) == true } }
    package static let runtimes = ["docker", "podman", "incus", "lxd", "cni"]

    /// Whether another process has locked the file. Nil if there is no such file.
    private static func isLocked(_ path: String) -> Bool? {
        guard let file = try? Descriptor(opening: path, flags: O_RDONLY | O_NONBLOCK) else { return nil }
        return lockf(file.number, F_TEST, 0) != 0
    }

    /// Replaces a file unless it has these bytes. The temporary file's name begins with a dot, so readers skip it.
    package static func replace(_ path: String, with bytes: [UInt8]) throws(SystemFailure) {
        guard (try? Files.read(path)) != bytes else { return }
        let temporary = "\(Files.parent(of: path))/.\(path.split(separator: "/").last ?? "")"
        try Files.write(bytes, to: temporary, mode: 0o644, isDurable: false)
        try Files.rename(temporary, to: path)
    }

    /// Leaves dnsmasq with no names to answer.
    package func removeHosts() { for name in Files.entries(of: hosts) { unlink("\(hosts)/\(name)") } }
}
