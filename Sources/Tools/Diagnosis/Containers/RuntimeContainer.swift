package import Addressing
package import Formats

/// A network as Docker's API describes it.
package struct RuntimeNetworkInfo: Sendable {
    let name: String
    let subnets: [AnyIPBlock]
    /// Whether the network is no part of the cluster even if it has addresses of this machine's subnet: Docker isolates
    /// it, or it is one of Swarm's.
    let isClosed: Bool
    /// The Compose project that has made it.
    let project: String?

    package init(_ network: JSONValue) {
        name = network["Name"]?.string ?? ""
        subnets = (network["IPAM"]?["Config"]?.elements ?? []).compactMap {
            try? AnyIPBlock(parsing: $0["Subnet"]?.string ?? "")
        }
        isClosed = network["Internal"] == .bool(true) || network["Driver"] == .string("overlay")
        project = network["Labels"]?[RuntimeContainer.projectLabel]?.string
    }
}

/// A running container, as `inspect` of Docker and of podman describe it. The names and doctor both read this.
package struct RuntimeContainer: Sendable {
    /// The container's place on one network.
    package struct Attachment: Sendable {
        let network: String
        package let addresses: [AnyIPAddress]
        /// The names by which the runtime's own DNS finds the container there.
        let aliases: [String]
        /// Whether the network belongs to the container's own Compose project.
        let isPrivate: Bool
        let isClosed: Bool
        /// Compose's `gw_priority`.
        let priority: Int64
    }

    fileprivate static let projectLabel = "com.docker.compose.project"

    package let id: String
    package let name: String
    package let process: Int64?
    package let project: String?
    package let service: String?
    /// Whether the user has chosen the container's DNS servers.
    let hasOwnServers: Bool
    let attachments: [Attachment]
    /// Whether the container has the label felt.health=true.
    package let followsHealth: Bool
    /// Whether the container has the label felt.subdomains=true.
    package let hasSubdomains: Bool
    /// Whether the container has the label felt.shared=true.
    package let isShared: Bool
    private let isUnhealthy: Bool
    /// The names that the container has on every network, unlike its aliases.
    private let ownNames: [String]

    /// Parses the runtime's description of a container. Returns nil unless the container is running or paused.
    package init?(inspected container: JSONValue, networks: [RuntimeNetworkInfo] = [], pod: String? = nil) {
        let (state, settings) = (container["State"], container["Config"])
        guard state?["Running"] == .bool(true) || state?["Paused"] == .bool(true) else { return nil }
        let labels = settings?["Labels"]
        let project = labels?[Self.projectLabel]?.string
        self.project = project
        id = container["Id"]?.string ?? ""
        name = String((container["Name"]?.string ?? "").trimmingPrefix("/"))
        process = state?["Pid"]?.wholeNumber
        service = labels?["com.docker.compose.service"]?.string
        hasOwnServers = container["HostConfig"]?["Dns"]?.elements.isEmpty == false
        func isSet(_ label: String) -> Bool { (try? Bool(parsing: labels?[label]?.string ?? "")) == true }
        followsHealth = isSet("felt.health")
        hasSubdomains = isSet("felt.subdomains")
        isShared = isSet("felt.shared")
        // podman 3 has the second key.
        isUnhealthy = (state?["Health"] ?? state?["Healthcheck"])?["Status"] == .string("unhealthy")

        var names = [pod ?? ""]
        if container["IsInfra"] != .bool(true) { names.append(name) }
        // A container of `compose run` does not serve.
        if let project, let service, labels?["com.docker.compose.oneoff"] != .string("True") {
            names.append("\(project)-\(service)")
        }
        ownNames = names.filter { !$0.isEmpty }

        // Only some releases list the host name among the aliases.
        let sharesHostName = container["HostConfig"]?["UTSMode"] == .string("host")
        let hostName = sharesHostName ? nil : settings?["Hostname"]
        attachments = (container["NetworkSettings"]?["Networks"]?.members ?? []).map { member in
            let (name, place) = (member.key, member.value)
            let network = networks.first { $0.name == name }
            let aliases = ((place["Aliases"]?.elements ?? []) + [hostName]).compactMap { $0?.string }
            return Attachment(
                network: name,
                addresses: ["IPAddress", "GlobalIPv6Address"].compactMap {
                    try? AnyIPAddress(parsing: place[$0]?.string ?? "")
                },
                // The runtime adds the short ID of the container, or of its pod's first one.
                aliases: aliases.filter { !$0.isEmpty && !($0.count == 12 && $0.allSatisfy(\.isHexDigit)) },
                isPrivate: project.map { network?.project == $0 || name.hasPrefix($0 + "_") } ?? false,
                isClosed: network?.isClosed == true, priority: place["GwPriority"]?.wholeNumber ?? 0)
        }
    }

    /// Whether the container's names are left out of DNS.
    package var isWithheld: Bool { followsHealth && isUnhealthy }

    /// The addresses that the cluster may know, with their names.
    package var published: [(address: AnyIPAddress, names: [String])] {
        attachments.filter { !$0.isClosed }.flatMap { attachment in
            // On a project's own network, an alias such as db means only that project's service.
            attachment.addresses.map { ($0, ownNames + (attachment.isPrivate ? [] : attachment.aliases)) }
        }
    }

    func has(_ address: AnyIPAddress) -> Bool { attachments.contains { $0.addresses.contains(address) } }
}
