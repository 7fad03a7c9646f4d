internal import Addressing
internal import ControlAPI
internal import Formats
internal import Names
internal import StateFiles

/// Finds the names that a Compose service shares with a container outside its project. Pure.
///
/// Compose makes each service's name an alias on all its networks, so a project can join a name, and the allow rules
/// for it, without its author having chosen that.
struct ServiceNames {
    private struct Container {
        let name: String
        let project: String?
        let service: String?
    }

    private var containers: [AnyIPAddress: Container] = [:]

    private static let maxNames = 20
    private static let maxContainers = 8

    /// - Parameter sources: the texts in names.d. Only the lines that begin with `NameFiles.containerMark` are read.
    init(sources: some Sequence<String>) {
        let lines = sources.flatMap { $0.split(separator: "\n") }
        for line in lines where line.hasPrefix(NameFiles.containerMark) {
            let words = line.split(separator: " ").dropFirst().map(String.init)
            guard words.count >= 2, let address = try? AnyIPAddress(parsing: words[0]) else { continue }
            containers[address] = Container(
                name: words[1], project: words.dropFirst(2).first, service: words.dropFirst(3).first)
        }
    }

    var isEmpty: Bool { containers.values.allSatisfy { $0.service == nil } }

    /// - Parameters:
    ///   - addresses: this machine's containers and devices, by name.
    ///   - opened: the names that allow rules open on this machine. They come first.
    func shared(among addresses: [String: Set<AnyIPAddress>], opened: Set<String>) -> [SharedName] {
        let all = addresses.sorted { $0.key < $1.key }.compactMap { name, addresses -> SharedName? in
            // A container with IPv6 has IPv4 too.
            let holders = addresses.filter { $0.family == .v4 }.sorted()
            guard let service = holders.first(where: { isService(name, at: $0) }) else { return nil }
            let outsiders = holders.filter { containers[$0]?.project != containers[service]?.project }
            guard !outsiders.isEmpty else { return nil }
            return SharedName(
                name: name, service: title(of: service), others: outsiders.prefix(Self.maxContainers).map(title),
                isInRule: opened.contains(name))
        }
        return Array((all.filter(\.isInRule) + all.filter { !$0.isInRule }).prefix(Self.maxNames))
    }

    private func isService(_ name: String, at address: AnyIPAddress) -> Bool {
        containers[address]?.service.flatMap { NameLabel($0) }?.description == name
    }

    private func title(of address: AnyIPAddress) -> String {
        containers[address].map { "\($0.name.shown) (\(address))" } ?? "\(address)"
    }
}
