internal import Diagnosis
internal import POSIX
internal import StateFiles

/// The options of the running dockerd. It does not start if its file has one of them, too.
struct DockerCommandLine {
    private let words: [Substring]
    /// Whether several dockerd processes run. Then these options may belong to a daemon that the client does not use.
    private let isOneOfSeveral: Bool

    /// Reads dockerd's arguments from /proc. They are empty if no dockerd runs in this network namespace.
    init() {
        let processes = DockerEngine.processes
        let bytes = processes.first.flatMap { try? Files.read("/proc/\($0)/cmdline") }
        self.init(bytes ?? [], isOneOfSeveral: processes.count > 1)
    }

    /// - Parameter bytes: the words, each followed by a zero.
    init(_ bytes: [UInt8], isOneOfSeveral: Bool = false) {
        self.isOneOfSeveral = isOneOfSeveral
        words = String(decoding: bytes, as: UTF8.self).split(separator: "\0").flatMap { word -> [Substring] in
            guard word.hasPrefix("-b") else { return word.split(separator: "=", maxSplits: 1) }
            return ["--bridge"] + word.dropFirst(2).split(separator: "=")
        }
    }

    /// The value of an option, by its long name.
    subscript(option: String) -> String? {
        words.lastIndex(of: Substring(option)).map { String(words.dropFirst($0 + 1).first ?? "") }
    }

    /// Docker's configuration, unless the user names it.
    /// - Parameter recorded: the file that the last run with --compose has edited. It counts only if dockerd does not
    ///   show which file it reads: the record may stem from a mistyped path, or from an earlier installation.
    func daemonFile(recorded: String) -> String {
        let read = words.isEmpty || isOneOfSeveral ? nil : self["--config-file"] ?? ComposePool.usualDaemonFile
        guard let read, read.hasPrefix("/") else {
            return Files.exists(recorded) ? recorded : ComposePool.usualDaemonFile
        }
        // The recorded path may be a link that outlasts the file's place, as a snap's `current` does.
        return Files.resolved(recorded) == Files.resolved(read) ? recorded : read
    }
}
