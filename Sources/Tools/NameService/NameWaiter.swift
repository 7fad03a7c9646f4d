package import Addressing
package import ControlAPI
internal import Formats
internal import Glibc
internal import Inspection
internal import POSIX
internal import StateFiles
internal import Terminal

/// Waits until a name resolves on this machine.
package enum NameWaiter {
    private static let defaultTimeout = 60.0
    private static let pauseMicroseconds: UInt32 = 250_000

    /// - Parameters:
    ///   - fullName, instance: the results of `parse`.
    ///   - daemon: that instance's feltd.
    package static func wait(for fullName: String, of instance: Instance, on daemon: LocalDaemon) throws {
        let deadline = ContinuousClock.now + .seconds(daemon.givenTimeout ?? defaultTimeout)
        var reported: String?
        while let problem = Self.problem(resolving: fullName, of: instance, daemon) {
            guard ContinuousClock.now < deadline else {
                throw ControlError(.timedOut, "\(fullName) does not resolve: \(problem)")
            }
            if problem != reported { Console.note("waiting for \(fullName): \(problem)") }
            reported = problem
            usleep(Self.pauseMicroseconds)
        }
    }

    /// - Returns: the name with its suffix, and the instance that has this suffix.
    package static func parse(_ text: String, default instance: Instance) throws -> (
        fullName: String, instance: Instance
    ) {
        var labels = text.lowercased().split(separator: ".", omittingEmptySubsequences: false)
        if labels.last == "" { labels.removeLast() }
        let suffix = labels.suffix(2).joined(separator: ".")
        let named = try? Instance(parsing: String(suffix.prefix { $0 != "." }.trimmingPrefix("felt-")))
        let owner = [Instance.unnamed, named].compactMap(\.self).first { $0.nameSuffix == suffix }
        if owner != nil { labels.removeLast(2) }
        let areValid = labels.allSatisfy { (1...63).contains($0.count) && $0.allSatisfy(\.isOfPlainName) }
        let prefix = labels.map { "\($0)." }.joined()
        guard areValid, (1...DNSMessage.maxPrefixBytes).contains(prefix.count) else {
            throw ControlError(
                .badRequest, "\(quoted(text)) is not a name; write one such as db.shop2.\(instance.nameSuffix)")
        }
        return (prefix + (owner ?? instance).nameSuffix, owner ?? instance)
    }

    /// Why the name does not resolve. Nil if it does.
    ///
    /// Felt's own server is asked first. Before queries are diverted, the site's server would get them, and it might
    /// give a wrong address, or a "no such name" that the machine's resolver caches.
    private static func problem(resolving name: String, of instance: Instance, _ daemon: LocalDaemon) -> String? {
        let files = NameFiles(runDirectory: daemon.runDirectory)
        func finds(_ kind: NameQuery.Kind) -> Bool? {
            files.diverted.flatMap { NameQuery(kind, of: name, to: "127.0.0.1", port: $0.port)?.findsRecord() }
        }
        guard let hasIPv4 = finds(.address) else {
            return "\(instance.nameServerUnit) does not answer yet; it needs feltd, which needs a network address"
        }
        guard hasIPv4 || finds(.ipv6Address) == true else {
            let known = try? daemon.connect().names(NameSelection(name: String(name.prefix { $0 != "." })))
            return known?.first { $0.isCalled(name) }?.reason(against: name)
                ?? "the name is unknown, or its machine has not been reached yet; see `leasectl names`"
        }
        // Unlike getaddrinfo(3), a program can be given a time limit.
        let lookup = try? ChildProcess.run(["getent", "hosts", "--", name + "."], limit: .seconds(10))
        guard lookup?.end == .exited(status: 0) else {
            return "Felt knows the name, but this machine's resolver does not; see `leasectl doctor`"
        }
        return nil
    }
}
