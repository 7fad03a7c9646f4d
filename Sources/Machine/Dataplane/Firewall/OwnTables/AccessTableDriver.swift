internal import Addressing
internal import Netlink

/// Keeps the table of `AccessRules` in place, or else a `Barrier` that cuts this machine's containers off.
struct AccessTableDriver {
    /// The parts of the table that only observe. A kernel that refuses them still gets all rules.
    private enum Extras {
        case countersAndDenials, counters, none

        var fewer: Extras? {
            switch self {
            case .countersAndDenials: .counters
            case .counters: Extras.none
            case .none: nil
            }
        }
    }

    private let instance: Instance
    private let bridges: TrustedBridges
    /// The table's contents as they were last written or found in place.
    private var kept: TableContents?
    /// The most that the kernel has taken.
    private var extras = Extras.countersAndDenials
    /// The table, if it counts the connections that it denies.
    private(set) var countingTable: FirewallTable?
    /// The nft script that felt-guard.service loads at boot.
    private(set) var bootScript = ""

    init(instance: Instance, bridges: TrustedBridges = TrustedBridges()) {
        self.instance = instance
        self.bridges = bridges
    }

    /// Whether the kernel has taken the table only without its counters.
    var lacksCounters: Bool { extras == .none }

    /// - Returns: whether anything was changed.
    mutating func keep(_ rules: AccessRules, on interfaces: Interfaces) throws(FirewallError) -> Bool {
        let table = Self.table(of: instance, rules.identity)
        var contents = self.contents(of: rules, on: interfaces, extras)
        bootScript = self.contents(of: rules, on: interfaces, .none, atBoot: true).script(for: table)
        if !rules.plan.restricts { try open(rules.identity) }
        let isChanged =
            kept ?? contents != contents || (try? TableListing.read(table, nil)).map(contents.matches) != true
        var tried = extras
        while isChanged {
            do {
                try contents.load(as: table, bridges: bridges.names)
                extras = tried
                break
            } catch {
                // Rules that have been lifted must not stay.
                if !rules.plan.restricts { _ = try? Self.remove { $0 == table } }
                guard error.isRefusal, rules.plan.restricts, let fewer = tried.fewer else { throw error }
                tried = fewer
                contents = self.contents(of: rules, on: interfaces, tried)
            }
        }
        kept = contents
        countingTable = rules.plan.restricts ? FirewallTable(family: FirewallTable.bothFamilies, name: table) : nil
        if let countingTable { bridges.keep(in: countingTable) }
        if rules.plan.restricts { try open(rules.identity) }
        return isChanged
    }

    private func contents(of rules: AccessRules, on interfaces: Interfaces, _ extras: Extras, atBoot: Bool = false)
        -> TableContents
    {
        var rules = rules
        rules.notesDenials = extras == .countersAndDenials
        guard extras == .none else { return rules.contents(on: interfaces, atBoot: atBoot) }
        rules.counters = nil
        return rules.contents(on: interfaces, atBoot: atBoot).leavingOut([.counters])
    }

    /// Removes the table and the barrier in an open cluster. The machine may have belonged to a managed cluster before.
    mutating func withdraw(_ network: IPv4Block) throws(FirewallError) -> Bool {
        kept = nil
        bootScript = ""
        countingTable = nil
        return try !Self.clean(network, of: instance).isEmpty
    }

    /// Whether the kernel has no table for the allow rules, or an empty one.
    func isLost(_ network: IPv4Block) -> Bool {
        (try? TableListing.read(Self.table(of: instance, network), nil))?.rules.isEmpty ?? true
    }

    func close(_ rules: AccessRules, on interfaces: Interfaces) throws {
        let barrier = Barrier(
            interfaces: interfaces.exits + rules.ingress.devices, networks: rules.ingress.networks,
            exceptions: interfaces.overlaps.map(\.address))
        try barrier.raise(as: Self.barrier(of: instance, rules.identity))
    }

    private func open(_ network: IPv4Block) throws(FirewallError) {
        _ = try Self.remove { $0 == Self.barrier(of: instance, network) }
    }

    /// Removes both tables. Needs no nft.
    /// - Parameter network: nil for all networks of the instance.
    /// - Returns: a description of each table.
    static func clean(_ network: IPv4Block?, of instance: Instance, dryRun: Bool = false) throws(FirewallError)
        -> [String]
    {
        try remove(dryRun: dryRun) { name in
            network.map { [table(of: instance, $0), barrier(of: instance, $0)].contains(name) }
                ?? name.hasPrefix("\(instance.table)-access.")
        }
    }

    private static func remove(dryRun: Bool = false, where isOurs: (String) -> Bool) throws(FirewallError) -> [String] {
        let tables = ((try? FirewallTable.all()) ?? []).filter { OwnTable($0) == .access && isOurs($0.name) }
        for table in tables where !dryRun {
            do { try table.remove() } catch { throw .failed("\(error)") }
        }
        return tables.map { "table inet \($0.name)" }
    }

    /// Several networks may share the unnamed instance. No instance's name has a dot.
    static func table(of instance: Instance, _ network: IPv4Block) -> String {
        "\(instance.table)-access.\(network.base)"
    }

    private static func barrier(of instance: Instance, _ network: IPv4Block) -> String {
        table(of: instance, network) + "-closed"
    }
}
