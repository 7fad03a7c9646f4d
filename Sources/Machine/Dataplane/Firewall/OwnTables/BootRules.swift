internal import Glibc
internal import Netlink
internal import POSIX

/// The rules that hold back cleartext and forbidden packets, as a file in the state folder. felt-guard.service loads it
/// at boot, before the network and the container runtimes start.
package struct BootRules: Sendable {
    /// The file as an earlier instance has left it.
    package struct Saved: Sendable {
        fileprivate let text: String

        /// The file's filters that exist in the kernel.
        var tables: Set<FirewallTable> {
            let own = ((try? FirewallTable.all()) ?? []).filter { $0.isOwn && OwnTable($0) != .names }
            return Set(own.filter { text.contains(" \($0.name) {\n") })
        }

        package var holdsQueries: Bool { text.contains(namesHeading) }

        /// Whether the rules send this interface's packets to a chain for other machines.
        func hasUplink(_ name: String) -> Bool { text.contains("iifname \(name.asInterface) goto ") }
    }

    private let path: String
    /// The file's text, empty if there is none. Nil until it is known, so that the disk is asked only after a change.
    private var text: String?
    /// The filters. Nil until the first check.
    private var filters: String?
    /// The part after `namesHeading`. After a boot, the name server starts later than the first check, so this part is
    /// taken over from the file. Nil until that has been read.
    private var names: String?

    private static let namesHeading = "# Queries for names\n"

    package init(path: String) { self.path = path }

    package func read() -> Saved { Saved(text: String(decoding: (try? Files.read(path)) ?? [], as: UTF8.self)) }

    /// Loads the file again if another program has removed its tables, as `nft flush ruleset` does.
    package func restoreIfLost() {
        let saved = read()
        guard !saved.text.isEmpty, saved.tables.isEmpty else { return }
        _ = try? FirewallCommand.run(["nft", "-f", "-"], saved.text)
    }

    /// - Parameter script: empty to remove the file.
    mutating func keep(_ script: String) throws(FirewallError) {
        filters = script
        try write()
    }

    /// Sets the rules that hold queries back. They are saved only beside filters.
    mutating func keep(names script: String) throws(FirewallError) {
        names = script
        try write()
    }

    mutating func savedNames() -> String {
        if let names { return names }
        let saved = read().text
        let part = saved.firstRange(of: Self.namesHeading).map { String(saved[$0.upperBound...]) } ?? ""
        names = part
        return part
    }

    private mutating func write() throws(FirewallError) {
        guard let filters else { return }
        let names = savedNames()
        let script = filters.isEmpty || names.isEmpty ? filters : filters + Self.namesHeading + names
        guard script != text else { return }
        if script.isEmpty {
            remove()
        } else if (try? Files.read(path)) != Array(script.utf8) {
            do { try Files.write(Array(script.utf8), to: path, mode: 0o600, isDurable: true) } catch {
                throw .failed(
                    "\(path) cannot be written: \(error.reason); packets may pass unfiltered at the next boot")
            }
        }
        text = script
    }

    package func remove() { if Files.exists(path) { unlink(path) } }
}
