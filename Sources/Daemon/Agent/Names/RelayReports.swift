internal import Addressing
internal import Glibc
internal import Names
internal import POSIX
internal import StateFiles

/// Reads what the relay reports through its pipe. See `NameFiles.openReports`.
final class RelayReports {
    struct Answer {
        let name: ScopedName
        let address: AnyIPAddress
        let client: AnyIPAddress
    }

    private let files: NameFiles
    private let suffix: String
    private var pipe: Descriptor?

    private static let pipeCapacity = 64 << 10

    init(files: NameFiles, suffix: String) {
        self.files = files
        self.suffix = suffix
    }

    /// The pipe's descriptor, for poll(2).
    var number: Int32 { pipe?.number ?? -1 }

    func read() -> (unanswered: Set<ScopedName>, answers: [Answer]) {
        if pipe == nil { pipe = files.openReports() }
        let text = withUnsafeTemporaryAllocation(of: UInt8.self, capacity: Self.pipeCapacity) { buffer in
            String(decoding: buffer.prefix(max(0, Glibc.read(number, buffer.baseAddress, buffer.count))), as: UTF8.self)
        }
        var (unanswered, answers) = (Set<ScopedName>(), [Answer]())
        for line in Set(text.split(separator: "\n")) {
            let words = line.split(separator: " ")
            guard let first = words.first, first.hasSuffix("." + suffix),
                let name = ScopedName(parsing: first.dropLast(suffix.count + 1))
            else { continue }
            let addresses = words.dropFirst().compactMap { try? AnyIPAddress(parsing: $0) }
            if let client = addresses.first {
                answers += addresses.dropFirst().map { Answer(name: name, address: $0, client: client) }
            } else {
                unanswered.insert(name)
            }
        }
        return (unanswered, answers)
    }
}
