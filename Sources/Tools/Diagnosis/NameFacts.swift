internal import Addressing
internal import ControlAPI
internal import Inspection
internal import StateFiles

/// Whether containers' names work on this machine.
struct NameFacts: Sendable {
    /// Why a real name did not resolve.
    enum Failure: Sendable {
        /// dnsmasq does not give its address.
        case unanswered
        /// The machine cannot send a query to any server in resolv.conf.
        case noRoute
        /// dnsmasq has the address, but a query to the machine's own server does not get there.
        case notDiverted
    }

    var instance = Instance.unnamed
    var status: NamesStatus
    var dnsmasqProblem: String?
    var unresolved: (name: String, failure: Failure)?
    /// The runtimes whose watchers should run and do not.
    var deadWatchers: [String] = []
    /// The machines that publish names, by their label.
    var machines: [String: Set<String>] = [:]
    var all: [NameInfo] = []
}

extension NameFacts {
    /// - Parameter list: asks feltd for all names.
    init(
        _ status: NamesStatus, of instance: Instance, files: NameFiles, host: HostFiles, network: MadeNetwork?,
        list: () -> [NameInfo]
    ) {
        self.init(instance: instance, status: status)
        let names = status.total > 0 ? list() : []
        all = names
        // The container may have stopped just now, so a failure counts only the second time.
        unresolved = resolve(oneOf: names, host).flatMap { _ in resolve(oneOf: list(), host) }
        if status.divertedPort == nil || unresolved != nil { dnsmasqProblem = Dnsmasq.problem }
        for name in names {
            let labels = name.fullName.split(separator: ".")
            if labels.count == 4 { machines[String(labels[1]), default: []].insert(name.node) }
        }
        deadWatchers = files.deadWatchers(
            of: instance, wanted: status.divertedPort == nil ? nil : network, root: host.root)
    }

    private func resolve(oneOf names: [NameInfo], _ host: HostFiles) -> (name: String, failure: Failure)? {
        guard status.diversionProblem == nil, let (name, addresses) = Self.sample(of: names) else { return nil }
        guard let port = status.divertedPort,
            NameQuery(of: name, to: "127.0.0.1", port: port)?.isAnswered(withOneOf: addresses) == true
        else { return (name, .unanswered) }
        for server in ResolverSettings(host.text("/etc/resolv.conf") ?? "").servers {
            guard let query = NameQuery(of: name, to: server) else { continue }
            return query.isAnswered(withOneOf: addresses) ? nil : (name, .notDiverted)
        }
        return (name, .noRoute)
    }

    /// A real name with its IPv4 addresses.
    static func sample(of names: [NameInfo]) -> (name: String, addresses: [IPv4Address])? {
        let usable = names.filter { $0.address.family == .v4 && $0.unanswered?[$0.fullName] == nil }
        guard let name = (usable.first { $0.liveness.isLive == true } ?? usable.first)?.fullName else { return nil }
        return (name, usable.filter { $0.fullName == name }.compactMap(\.address.v4))
    }

    /// Whether this machine's part works, so that a failure inside a container is that container's.
    var isServed: Bool { status.divertedPort != nil && unresolved.map { $0.failure == .noRoute } != false }
}
