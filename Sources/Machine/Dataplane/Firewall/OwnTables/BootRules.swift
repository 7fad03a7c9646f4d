internal import Glibc
internal import Netlink
internal import POSIX

/// The rules that hold back cleartext and forbidden packets, as a file in the state folder. felt-guard.service loads it
/// at boot, before the network and the container runtimes start.
package struct BootRules: Sendable {
    /// The file as an earlier instance has left it.
    package struct Saved: Sendable {
        fileprivate let text: String

        /// The file's tables that exist in the kernel.
        var tables: Set<FirewallTable> {
            Set(((try? FirewallTable.all()) ?? []).filter { $0.isOwn && text.contains(" \($0.name) {\n") })
        }

        /// Whether the rules send this interface's packets to a chain for other machines.
        func hasUplink(_ name: String) -> Bool { text.contains("iifname \(name.asInterface) goto ") }
    }

    private let path: String
    /// The file's text, empty if there is none. Nil until it is known, so that the disk is asked only after a change.
    private var text: String?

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
