internal import Addressing
internal import Glibc
package import POSIX

/// Reads the text files that users name. They may be pipes, and may have been saved on Windows.
package enum InputFile {
    static let byteOrderMark: [UInt8] = [0xEF, 0xBB, 0xBF]
    /// Bytes of a file with keys or a token.
    package static let maxSecretBytes = 64 << 10
    /// Seconds that a named pipe may be without a writer before it counts as empty.
    private static let writerTimeout = 5

    /// The file as UTF-8 without a byte order mark.
    /// - Parameters:
    ///   - path: "-" is standard input.
    ///   - isComplete: asked when the writer pauses for a second: whether to go on without the end of the file.
    /// - Throws: EFBIG if the file is longer than `limit` bytes.
    package static func read(
        _ path: String, limit: Int = 1 << 20, isComplete: (String) -> Bool = { _ in false }
    ) throws(SystemFailure) -> [UInt8] {
        let isStandardInput = path == "-" || path == "/dev/stdin"
        let number = try systemCall("open") {
            Int(isStandardInput ? dup(STDIN_FILENO) : open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC))
        }
        var waited = pollfd(fd: Int32(number), events: Int16(POLLIN), revents: 0)
        defer { close(waited.fd) }
        var bytes: [UInt8] = []
        var chunk = [UInt8](repeating: 0, count: 64 << 10)
        var pauses = 0
        while true {
            if try systemCall("poll", { Int(poll(&waited, 1, 1_000)) }) == 0 {
                if isComplete(String(decoding: bytes, as: UTF8.self)) { break }
                pauses += 1
                // poll(2) does not tell a slow writer from none. read(2) does.
                if isStandardInput || pauses < writerTimeout { continue }
            }
            let count = Glibc.read(waited.fd, &chunk, chunk.count)
            if count == 0 { break }
            if count < 0, errno == EAGAIN || errno == EINTR { continue }
            guard count > 0 else { throw SystemFailure(call: "read", code: errno) }
            guard bytes.count + count <= limit else { throw SystemFailure(call: "read", code: EFBIG) }
            // An array that keeps doubling would need up to three times the limit.
            if bytes.count > limit / 8 { bytes.reserveCapacity(limit) }
            bytes += chunk[..<count]
        }
        bytes = utf8(bytes)
        guard bytes.count <= limit else { throw SystemFailure(call: "read", code: EFBIG) }
        return bytes
    }

    package static func text(_ path: String, limit: Int = 1 << 20) throws(SystemFailure) -> String {
        String(decoding: try read(path, limit: limit), as: UTF8.self)
    }

    /// The text of a file or pipe that only its owner may read, or of standard input. At a terminal a line ends it.
    package static func secret(
        _ path: String, isComplete: (String) -> Bool = { _ in false }
    ) throws(SecretFileError) -> String {
        if path != "-" {
            guard let mode = pipeMode(path) else {
                return String(decoding: utf8(try SecretFile(path: path, hasToBeOurs: false).read()), as: UTF8.self)
            }
            guard mode & 0o077 == 0 else { throw SecretFileError(path: path, .exposed(mode: mode)) }
        }
        let isTyped = path == "-" && isatty(STDIN_FILENO) == 1
        do {
            let bytes = try read(path, limit: maxSecretBytes) { isTyped ? !$0.trimmed.isEmpty : isComplete($0) }
            return String(decoding: bytes, as: UTF8.self)
        } catch {
            throw SecretFileError(
                path: path == "-" ? "standard input" : path, error.code == EFBIG ? .tooLong : .system(error))
        }
    }

    /// Whether the file can be read only once.
    package static func isStream(_ path: String) -> Bool { path == "-" || pipeMode(path) != nil }

    /// Why a file could not be read, and what to do.
    package static func explain(_ failure: SystemFailure, limit: Int = 1 << 20) -> String {
        let size = limit < 1 << 20 ? "\(limit >> 10) KiB" : "\(limit >> 20) MiB"
        let advice = failure.code == EFBIG ? "of at most \(size)" : "that exists and may be read"
        return "cannot be read: \(failure.reason); name a file \(advice)"
    }

    private static func pipeMode(_ path: String) -> mode_t? {
        var status = stat()
        return stat(path, &status) == 0 && status.st_mode & S_IFMT == S_IFIFO ? status.st_mode & 0o777 : nil
    }

    /// Converts UTF-16, which PowerShell's `>` writes. Without a mark, the zero byte of an ASCII character shows it.
    package static func utf8(_ bytes: [UInt8]) -> [UInt8] {
        var text = bytes
        if text.count >= 2, text.count.isMultiple(of: 2) {
            let isLittleEndian = text.starts(with: [0xFF, 0xFE]) || text[1] == 0
            let isBigEndian = text.starts(with: [0xFE, 0xFF]) || text[0] == 0
            if isLittleEndian != isBigEndian { text = utf8(fromUTF16: text, isLittleEndian: isLittleEndian) }
        }
        if text.starts(with: byteOrderMark) { text.removeFirst(byteOrderMark.count) }
        return text
    }

    private static func utf8(fromUTF16 bytes: [UInt8], isLittleEndian: Bool) -> [UInt8] {
        let units = (0..<bytes.count / 2).lazy.map { index -> UInt16 in
            let unit = UInt16(bytes[2 * index]) << 8 | UInt16(bytes[2 * index + 1])
            return isLittleEndian ? unit.byteSwapped : unit
        }
        var text: [UInt8] = []
        text.reserveCapacity(units.reduce(0) { $0 + ($1 < 0x80 ? 1 : 3) })
        _ = transcode(units.makeIterator(), from: UTF16.self, to: UTF8.self, stoppingOnError: false) { text.append($0) }
        return text
    }
}
