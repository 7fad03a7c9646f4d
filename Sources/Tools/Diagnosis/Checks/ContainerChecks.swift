internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Inspection
internal import Problems
internal import StateFiles

/// Faults between an application and this machine's kernel: in a runtime's networks, and in a container's own routes and
/// resolver.
enum ContainerChecks {
    static func routes(_ facts: Facts) -> [Finding] {
        formerBridges(facts) + backlog(facts) + coveredPool(facts) + ownRoutes(facts)
    }

    private static func backlog(_ facts: Facts) -> [Finding] {
        let disconnected = facts.evidence(of: Detectors.containersDisconnected).map {
            Finding(
                .containersDisconnected, what: "containers run \($0.what.shown)",
                why: "The other machines do not reach them, and their published ports may be closed.", fix: $0.fix)
        }
        let oversized = facts.evidence(of: Detectors.networkMTU).map {
            Finding(.networkMTU, what: $0.what.shown, why: "Its containers' largest packets may be lost.", fix: $0.fix)
        }
        let unmasqueraded = facts.evidence(of: Detectors.networkMasquerade).map {
            Finding(.networkMasquerade, what: $0.what.shown, why: "Its containers reach only the cluster.", fix: $0.fix)
        }
        return disconnected + oversized + unmasqueraded
    }

    /// `OverlapChecks` finds the bridges with another subnet of the cluster's own network.
    private static func formerBridges(_ facts: Facts) -> [Finding] {
        facts.machine.formerBridges.compactMap { bridge in
            let fix: Fix
            switch bridge.owner {
            case .network(let runtime, let name):
                fix = .run(MadeNetwork(runtime: runtime, name: name).command)
            case .compose:
                fix = .run("\(.leasectl) network docker", note: "then restart Docker and recreate the projects")
            case .cni:
                // The next container corrects the bridge.
                guard facts.machine.strandedContainers.contains(where: { $0.device == bridge.name }) else { return nil }
                fix = .byHand("recreate its containers, so that they get addresses in the current subnet")
            }
            return Finding(
                .containersStale, subject: bridge.name,
                what: "\(bridge.name) has \(bridge.block), which is outside the range of this cluster",
                why: "The other machines do not reach the containers on it.", fix: fix)
        }
    }

    private static func coveredPool(_ facts: Facts) -> [Finding] {
        facts.evidence(of: Detectors.composePoolCovered).map { pool in
            Finding(
                .composePoolCovered, subject: pool.route,
                what: "the route \(pool.route) covers this machine's subnet, which is Docker's only address pool",
                why: "Docker creates no network in a pool that a route covers, and dockerd may not start again.",
                fix: .byHand(
                    """
                    remove that route, or narrow it so that it leaves out the subnet; or undo --compose: restore \
                    \(pool.daemonFile).before-felt as \(pool.daemonFile), and restart Docker
                    """))
        }
    }

    private static func ownRoutes(_ facts: Facts) -> [Finding] {
        facts.containers.filter { !$0.wrongRoutes.isEmpty }.map { container in
            let commands = container.wrongRoutes.map {
                "nsenter --net=\(container.namespace.asShellWord) ip route replace \($0.network) via \($0.gateway)"
            }
            let fix = Fix.run(
                "\(commands.joined(separator: " && "))", note: "until it restarts; \(lastingRoute(for: container))")
            guard let source = container.wrongRoutes[0].source else {
                return Finding(
                    .containerRoute, subject: container.name,
                    what: "\(container.title) has no route to \(container.wrongRoutes[0].network)",
                    why: "It reaches no other machine's containers, and cannot answer them.", fix: fix)
            }
            let network = container.network(of: source).map { ", on the network \($0.shown)" } ?? ""
            return Finding(
                .containerRoute, subject: container.name,
                what: "\(container.title) sends to the cluster from \(source)\(network)",
                why: "Other containers see this machine's address instead of its own. With strict rp_filter they do "
                    + "not reach it.", fix: fix)
        }
    }

    /// Docker routes through the network with the highest priority, then one with IPv6, then the first by name.
    private static func lastingRoute(for container: ContainerFacts) -> String {
        guard let own = container.network(of: .v4(container.address))?.shown else {
            return "for good, let it add that route itself, or make its other networks --internal"
        }
        return "for good, give its other networks names that sort after \(own), or \(own) `gw_priority: 1` (Docker 28)"
    }

    static func reversePath(_ facts: Facts) -> [Finding] {
        func loosen(_ device: String) -> String { "sysctl -w \("net/ipv4/conf/\(device)/rp_filter".asShellWord)=2" }
        return facts.containers.filter { !$0.filteredAddresses.isEmpty }.map { container in
            let filtered = container.filteredAddresses
            let inside = filtered.compactMap(\.interface).map {
                "nsenter --net=\(container.namespace.asShellWord) \(loosen($0))"
            }
            let script = (inside + Set(filtered.compactMap(\.bridge)).map(loosen)).joined(separator: " && ")
            return Finding(
                .containerRPFilter, subject: container.name,
                what: "other machines do not reach \(container.title) at \(filtered.map { "\($0.address)" }.listed(4))",
                why: "It has several networks and answers through one of them, which a strict rp_filter forbids.",
                fix: .run(
                    "\(script)",
                    note: "lasts until it restarts; to fix it permanently, make its other networks internal"))
        }
    }

    static func resolvers(_ facts: Facts) -> [Finding] {
        guard facts.queryDrops.isEmpty else { return [] }
        return facts.containers.filter { $0.unresolved != nil }.map { container in
            let servers = container.resolver?.servers.map(\.shown).listed(3) ?? ""
            return Finding(
                .containerDNS, subject: container.name,
                what:
                    "\(container.title) does not resolve \(container.unresolved ?? "") with its DNS server \(servers)",
                why: "It finds no other container by name. Docker copies the machine's servers when a container "
                    + "starts, and there may have been none.", fix: resolverFix(for: container, facts))
        }
    }

    private static func resolverFix(for container: ContainerFacts, _ facts: Facts) -> Fix {
        guard let docker = container.docker, !docker.hasOwnServers else {
            return .byHand(
                "give it a DNS server outside itself, such as the site's: --dns ADDRESS, or its /etc/resolv.conf")
        }
        let server = facts.hasNameServer ? "" : "echo nameserver 127.0.0.1 >>/etc/resolv.conf && "
        let again = facts.hasNameServer ? "" : "other names need another restart once the site's server is back; "
        return .run(
            "\(server)docker restart \(docker.name.asShellWord)",
            note: "\(again)to fix it permanently, give it --dns ADDRESS, in Compose `dns:`")
    }

    /// A service of a Compose project whose bare name leads to a container outside the project.
    static func shadowedServices(_ facts: Facts) -> [Finding] {
        let all = facts.containers.compactMap(\.docker)
        return facts.containers.compactMap { container -> Finding? in
            guard let docker = container.docker, let project = docker.project else { return nil }
            let own = facts.dockerContainers.filter { $0.project == project }
            let services = Set(own.compactMap { $0.service?.lowercased() })
            func finding(_ service: String, _ other: String, fix: Fix) -> Finding {
                Finding(
                    .containerNameShadowed, subject: container.name,
                    what:
                        "in \(container.title), the name \(service.shown) leads to \(other.shown), outside its project",
                    why: "Requests for the project's own service go to that container.", fix: fix)
            }
            if let suffix = facts.names?.status.suffix, container.resolver?.searchesFirst(suffix) == true,
                let other = facts.names?.all.first(where: { name in
                    services.contains(name.name) && !own.contains { $0.has(name) }
                })
            {
                let fix = Fix.byHand(
                    "remove \(suffix) from its dns_search, write other machines' names in full, and recreate it")
                return finding(other.name, other.fullName, fix: fix)
            }
            // Docker searches a container's networks in this order, and takes the first that has the name.
            let ordered = docker.attachments.sorted {
                ($0.isClosed ? 1 : 0, $0.network) < ($1.isClosed ? 1 : 0, $1.network)
            }
            .sorted { $0.priority > $1.priority }
            let shared = Set(ordered.prefix { !$0.isPrivate }.map(\.network))
            for other in all where other.project != project {
                let names = other.attachments.filter { shared.contains($0.network) }.flatMap {
                    $0.aliases + [other.name]
                }
                // A service rarely asks for itself.
                guard let service = names.first(where: { services.contains($0) && $0 != docker.service }) else {
                    continue
                }
                return finding(
                    service, other.name, fix: .byHand("rename one of the two, or ask for the container's full name"))
            }
            return nil
        }
    }
}

extension ContainerFacts {
    fileprivate var title: String {
        name == "\(address)" ? "the container at \(address)" : "the container \(name.shown) (\(address))"
    }

    fileprivate func network(of address: AnyIPAddress) -> String? {
        docker?.attachments.first { $0.addresses.contains(address) }?.network
    }
}

extension RuntimeContainer {
    fileprivate func has(_ name: NameInfo) -> Bool { has(name.address) }
}
