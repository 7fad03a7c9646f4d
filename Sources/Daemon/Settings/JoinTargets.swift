internal import Addressing
internal import Formats
internal import Keys
internal import LeaseStore
internal import POSIX

/// The values of --join: hosts, tokens, and files that hold a token. No message shows any part of a token.
extension ConfigurationReader {
    /// Bytes between two dots of a host name (RFC 1035).
    private static let maxLabelLength = 63

    func joinTargets(stateDirectory: String) throws(ConfigurationError) -> [FeltdConfiguration.JoinTarget] {
        var targets: [FeltdConfiguration.JoinTarget] = []
        for entry in try entries(of: try values.map(withoutSurroundingText)) {
            let target: FeltdConfiguration.JoinTarget
            if entry == "-" || entry.hasPrefix("file:") {
                let path = String(entry.trimmingPrefix("file:"))
                guard let token = try token(inFile: path, stateDirectory) else { continue }
                target = .token(token)
            } else if JoinToken.isToken(entry) {
                target = .token(try token(in: entry))
            } else {
                target = .host(try host(entry))
            }
            if !targets.contains(target) { targets.append(target) }
        }
        return targets
    }

    /// Reduces a pasted text to its token. A list stays as it is.
    private func withoutSurroundingText(_ value: String) throws(ConfigurationError) -> String {
        let isPasted = value.listEntries.contains { entry in
            let isBare = JoinToken.isToken(entry) && entry.allSatisfy(\.isOfPlainName)
            return !isBare && !entry.hasPrefix("file:") && JoinToken.isMentioned(in: entry)
        }
        guard isPasted else { return value }
        let hosts = value.split { $0.isWhitespace || $0 == "," }.compactMap { try? HostPort(parsing: $0).host }
        guard !hosts.contains(where: { (try? AnyIPAddress(parsing: $0)) != nil }) else {
            throw fail("has a token and an address in one text; write TOKEN,ADDRESS")
        }
        return try token(in: value).text
    }

    private func token(in text: String) throws(ConfigurationError) -> JoinToken {
        do { return try JoinToken(foundIn: text) } catch { throw fail(error.description) }
    }

    private func host(_ text: String) throws(ConfigurationError) -> HostPort {
        // Anything longer is probably a part of a token.
        guard text.split(separator: ".").allSatisfy({ $0.utf8.count <= Self.maxLabelLength }) else {
            throw fail(JoinTokenError.missing.description)
        }
        let host: HostPort
        do { host = try HostPort(parsing: text) } catch { throw fail(error.description) }
        do { try host.checkHost() } catch { object(error.description) }
        return host
    }

    /// A file or standard input keeps the token out of the process's arguments, which every user can read.
    /// - Returns: nil if a member's file is lost or damaged, as after a power cut. A member needs no token.
    private func token(inFile path: String, _ stateDirectory: String) throws(ConfigurationError) -> JoinToken? {
        func damaged(_ problem: String) throws(ConfigurationError) -> JoinToken? {
            let hasJoined = StateDirectory(stateDirectory).has(.cluster)
            guard hasJoined, !InputFile.isStream(path), (try? KeyRingFile.read(in: stateDirectory)) != nil else {
                throw fail(problem)
            }
            object(problem)
            return nil
        }
        guard !JoinToken.isToken(path) else { throw fail("file: takes the path of a file that holds the token") }
        let name = path == "-" ? "standard input" : shownPath(path)
        let advice = "it should hold what `leasectl token` prints on a member (or on the admin), in at most 64 KiB"
        let text: String
        do {
            text = try InputFile.secret(path) { (try? JoinToken(foundIn: $0)) != nil }
        } catch {
            let problem = SecretFileError(path: name, error.problem)
            if case .exposed = error.problem { throw fail("\(problem)") }
            return try damaged("\(problem); \(advice)")
        }
        guard !text.trimmed.isEmpty else { return try damaged("\(name) is empty; \(advice)") }
        let found = Result { () throws(JoinTokenError) in try JoinToken(foundIn: text) }
        // A stored file's first token may be in a comment. A node that once joined with it stays in its cluster.
        if let first = JoinToken.all(in: text).first, first.clusterID != (try? found.get())?.clusterID,
            first.clusterID == (try? KeyRingFile.read(in: stateDirectory))?.clusterID
        {
            object("in \(name), the token of this node's cluster is behind # or is not the only one; keep it alone")
            return first
        }
        do { return try found.get() } catch { return try damaged("\(name): \(error)") }
    }
}
