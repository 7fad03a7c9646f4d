/// A name without Felt's suffix: `NAME`, `NAME.MACHINE` or `NAME.GROUP`.
package struct ScopedName: Hashable, Sendable, CustomStringConvertible {
    package let label: NameLabel
    /// The machine or group. Nil for the whole cluster.
    package let scope: NameLabel?

    package init(_ label: NameLabel, in scope: NameLabel?) {
        self.label = label
        self.scope = scope
    }

    /// The labels of a subdomain are skipped.
    package init?(parsing text: some StringProtocol) {
        let labels = text.split(separator: ".").suffix(2).compactMap { NameLabel($0) }
        guard let first = labels.first else { return nil }
        self.init(first, in: labels.dropFirst().first)
    }

    package var description: String { scope.map { "\(label).\($0)" } ?? "\(label)" }
}
