internal import Addressing
internal import ControlAPI
internal import Formats
internal import Settings

/// The command line of `feltd up`: feltd's own flags, and those that only this command has.
struct UpRequest {
    private(set) var given: [Setting: [String]] = [:]
    private(set) var unset: Set<Setting> = []
    private(set) var isDryRun = false
    private(set) var printsJSON = false

    init(_ words: some Sequence<String>) throws(ConfigurationError) {
        var others: [String] = []
        var words = words.makeIterator()
        while let word = words.next() {
            let parts = word.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
            func value() throws(ConfigurationError) -> String {
                guard let value = parts.count == 2 ? parts[1] : words.next() else {
                    throw ConfigurationError(parts[0], "needs a value; see feltd up --help")
                }
                return value
            }
            switch parts[0] {
            case "--dry-run" where parts.count == 1: isDryRun = true
            case "--unset": unset.insert(try Setting(toUnset: value()))
            case "-o", "--output":
                let format = try value()
                guard ["text", "json"].contains(format) else {
                    throw ConfigurationError(parts[0], "unknown format; write text or json")
                }
                printsJSON = format == "json"
            default: others.append(word)
            }
        }
        given = try Setting.flags(in: others)
        if let both = unset.first(where: { given[$0] != nil }) {
            throw ConfigurationError("--unset \(both.rawValue)", "contradicts \(both.flag); leave one out")
        }
    }

    /// - Parameters:
    ///   - changes: one phrase for each thing that the command has done, or would do.
    ///   - status: nil if feltd does not answer.
    func report(_ message: String, changes: [String], _ status: StatusInfo?) {
        guard printsJSON else { return print(message) }
        let result = UpResult(
            changed: !changes.isEmpty, changes: changes, dryRun: isDryRun, node: status?.node, nodeID: status?.nodeID,
            subnet: status?.lease, awaitsApproval: status?.access?.approval != nil, command: status?.access?.approval,
            message: message)
        print((try? JSONValue(encoding: result))?.pretty ?? message)
    }
}

/// The keys of `feltd up -o json`.
private struct UpResult: Encodable {
    let changed: Bool
    let changes: [String]
    let dryRun: Bool
    let node: String?
    let nodeID: NodeIdentifier?
    let subnet: IPv4Block?
    let awaitsApproval: Bool
    /// The command that the admin runs to approve this machine.
    let command: String?
    /// The text for people, without a token.
    let message: String
}
