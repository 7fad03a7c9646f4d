internal import Diagnosis
internal import POSIX

/// The options of the running dockerd. It does not start if its file has one of them, too.
struct DockerCommandLine {
    private let words: [Substring]

    /// Empty if no dockerd runs in this network namespace.
    init() {
        let bytes = DockerEngine.process.flatMap { try? Files.read("/proc/\($0)/cmdline") } ?? []
        words = String(decoding: bytes, as: UTF8.self).split(separator: "\0").flatMap { word -> [Substring] in
            guard word.hasPrefix("-b") else { return word.split(separator: "=", maxSplits: 1) }
            return ["--bridge"] + word.dropFirst(2).split(separator: "=")
        }
    }

    /// The value of an option, by its long name.
    subscript(option: String) -> String? {
        words.lastIndex(of: Substring(option)).map { String(words.dropFirst($0 + 1).first ?? "") }
    }
}
