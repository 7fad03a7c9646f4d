internal import Glibc

/// Something that a test needs and that a fresh machine may lack. A test declares it with the trait `.needs`.
package struct Need: Sendable {
    /// The make target that provides it.
    package let target: MakeTarget
    /// Names the parts that this machine lacks. Empty if the need is met.
    package let missing: @Sendable () -> [String]

    package init(from target: MakeTarget, missing: @escaping @Sendable () -> [String]) {
        self.target = target
        self.missing = missing
    }

    /// - Parameter name: completes the sentence "The test needs …".
    package init(_ name: String, from target: MakeTarget = .test, isMet: @escaping @Sendable () -> Bool) {
        self.init(from: target) { isMet() ? [] : [name] }
    }

    package static func all(_ needs: [Need]) -> Need {
        Need(from: needs.map(\.target).max() ?? .test) { needs.flatMap { $0.missing() } }
    }

    /// Programs in PATH or in FELT_RUNTIMES, or at absolute paths.
    package static func programs(_ names: String..., from target: MakeTarget = .test) -> Need {
        Need(from: target) { names.filter { !isInstalled($0) } }
    }

    /// Root in an unprivileged container does not count: it can neither mount nor make a namespace.
    package static let root = Need(from: .test) {
        guard geteuid() == 0 else { return ["root"] }
        let capabilities = effectiveCapabilities()
        // The numbers of capabilities(7).
        return [("CAP_NET_ADMIN", 12), ("CAP_SYS_ADMIN", 21)].filter { capabilities >> $0.1 & 1 == 0 }.map(\.0)
    }

    /// What a test needs to make a network namespace and to look into it.
    package static let namespaces = all([.root, .programs("ip", "bridge", "nft", "sysctl")])

    package static let wireGuard = all([
        Need("a kernel with WireGuard", from: .wireGuard) { hasWireGuard }, .programs("wg", from: .wireGuard),
    ])

    private static let hasWireGuard = system("unshare --net ip link add probe type wireguard 2>/dev/null") == 0
}

package func environmentVariable(_ name: String) -> String? { getenv(name).map { String(cString: $0) } }

private func isInstalled(_ program: String) -> Bool {
    if program.hasPrefix("/") { return access(program, X_OK) == 0 }
    let folders = ["FELT_RUNTIMES", "PATH"].compactMap(environmentVariable).flatMap { $0.split(separator: ":") }
    return folders.contains { access("\($0)/\(program)", X_OK) == 0 }
}

private func effectiveCapabilities() -> UInt64 {
    guard let file = fopen("/proc/self/status", "re") else { return 0 }
    defer { fclose(file) }
    var buffer = [CChar](repeating: 0, count: 256)
    while fgets(&buffer, 256, file) != nil {
        let line = String(decoding: buffer.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
        let words = line.split(whereSeparator: \.isWhitespace)
        if words.count == 2, words[0] == "CapEff:" { return UInt64(words[1], radix: 16) ?? 0 }
    }
    return 0
}
