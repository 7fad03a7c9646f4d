internal import Glibc
internal import LeaseLedger
internal import Names
internal import POSIX
internal import StateFiles

/// The ambiguous names for which clients on this machine have recently asked. The relay reports each query without an
/// answer through a pipe.
final class RefusedQueries {
    private let files: NameFiles
    private let suffix: String
    private var pipe: Descriptor?
    /// When each name is forgotten.
    private var expiry: [ScopedName: Instant] = [:]

    private static let memory = Duration.seconds(600)
    private static let maxNames = 20
    private static let pipeCapacity = 64 << 10

    init(files: NameFiles, suffix: String) {
        self.files = files
        self.suffix = suffix
    }

    /// The pipe's descriptor, for poll(2).
    var number: Int32 { pipe?.number ?? -1 }
    var nextDeadline: Instant? { expiry.values.min() }

    /// Reads the relay's reports.
    /// - Parameter directory: the one that gave the answers.
    func read(answeredBy directory: NameDirectory, at now: Instant) {
        if pipe == nil { pipe = files.openRefusals() }
        let text = withUnsafeTemporaryAllocation(of: UInt8.self, capacity: Self.pipeCapacity) { buffer in
            String(decoding: buffer.prefix(max(0, Glibc.read(number, buffer.baseAddress, buffer.count))), as: UTF8.self)
        }
        for line in Set(text.split(separator: "\n")) where line.hasSuffix("." + suffix) {
            guard let name = ScopedName(parsing: line.dropLast(suffix.count + 1)),
                expiry.count < Self.maxNames || expiry[name] != nil, directory.refusal(of: name, suffix: suffix) != nil
            else { continue }
            expiry[name] = now + Self.memory
        }
    }

    /// Forgets the names that have an answer again, or that nobody asks for any more.
    /// - Returns: why the others have none.
    func reasons(in directory: NameDirectory, at now: Instant) -> [String] {
        expiry = expiry.filter { now < $0.value && directory.refusal(of: $0.key, suffix: suffix) != nil }
        return expiry.keys.compactMap { directory.refusal(of: $0, suffix: suffix) }.sorted()
    }
}
