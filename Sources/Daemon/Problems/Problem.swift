/// Something that can be wrong with a machine. `Catalogue.swift` declares each problem once, and `status`, doctor, the
/// page, the metrics and the reference's tables all come from that declaration. In JSON, a problem is its code.
package final class Problem: Sendable {
    package enum Severity: Sendable {
        /// Traffic stops, and the fault is Felt's or the machine's. `leasectl status` exits with 5.
        case failure
        /// The problem is shown, but `leasectl status` does not fail for it.
        case warning
    }

    /// The party that finds the problem.
    package enum Source: Sendable {
        /// The machine's feltd. The number travels in its report, so it is never changed or used again.
        case report(UInt16, Severity)
        /// The other machines, which see the problem from outside.
        case peers(Severity)
        /// doctor, as a more exact form of a problem that `status --all` shows.
        case form(of: Problem)
        /// doctor alone. The obstacle says why `status --all` does not show the problem.
        case doctor(Obstacle)
    }

    /// Why `status --all` does not show a problem.
    package enum Obstacle: String, Sendable {
        case harmless = "it stops no traffic of the cluster"
        case effectOnly = "only its effect shows, as `no-path` or `down`"
        case needsPackets = "it takes test packets"
        case insideContainer = "feltd may not enter containers"
        case needsRuntime = "it takes the runtime's programs or settings"
    }

    /// Unique among all declarations. It is the `id` in doctor's output.
    package let name: String
    package let source: Source
    /// Completes a sentence that begins with the machine's name.
    package let text: String
    /// The kind of fix. doctor prints it as it is, unless the exact command depends on the machine.
    package let fix: Fix
    /// The problems from which this one follows. While a machine has one of them, this one is not shown.
    package let causes: [Problem]
    /// Whether doctor has its own check for the problem. Otherwise it only repeats what feltd says.
    package let hasCheck: Bool

    init(_ name: String, _ source: Source, _ text: String, fix: Fix, causes: [Problem] = [], hasCheck: Bool = true) {
        self.name = name
        self.source = source
        self.text = text
        self.fix = fix
        self.causes = causes
        self.hasCheck = hasCheck
    }

    /// The one name that every view gives the problem.
    package var code: String { if case .form(let problem) = source { problem.code } else { name } }

    /// The problem's number in a machine's report. Nil unless feltd reports it.
    package var number: UInt16? { if case .report(let number, _) = source { number } else { nil } }

    package var failsStatus: Bool {
        switch source {
        case .report(_, let severity), .peers(let severity): severity == .failure
        case .form(let problem): problem.failsStatus
        case .doctor: false
        }
    }

    /// Whether any of the machine's other problems explains this problem.
    package func follows(from others: [Problem]) -> Bool { causes.contains(where: others.contains) }
}

extension Problem: Hashable, CustomStringConvertible {
    package static func == (left: Problem, right: Problem) -> Bool { left === right }
    package func hash(into hasher: inout Hasher) { hasher.combine(name) }
    package var description: String { name }
}

extension [Problem] {
    /// The distinct problems, leaving out each problem that another problem causes.
    package var roots: [Problem] { distinct.filter { !$0.follows(from: self) } }

    package var distinct: [Problem] {
        var seen: Set<Problem> = []
        return filter { seen.insert($0).inserted }
    }
}

/// A list of problems in JSON: their codes. The code of a later release is read as `Problem.unknown`.
package struct ProblemList: Codable, Hashable, Sendable, ExpressibleByArrayLiteral {
    package let all: [Problem]

    package init(_ all: [Problem]) { self.all = all }
    package init(arrayLiteral all: Problem...) { self.all = all }

    package init(from decoder: any Decoder) throws {
        all = try [String](from: decoder).map { code in Problem.all.first { $0.name == code } ?? .unknown }
    }

    package func encode(to encoder: any Encoder) throws { try all.map(\.code).encode(to: encoder) }
}
