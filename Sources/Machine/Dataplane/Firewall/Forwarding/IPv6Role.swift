package import Addressing
internal import Glibc
internal import Netlink
internal import POSIX

/// Remembers, by an empty file in the state folder, that the machine was no IPv6 router before --ipv6.
///
/// A container runtime turns forwarding on for everything once its network has IPv6, at boot even before feltd starts.
/// Then the kernel no longer tells a host from a router.
package struct IPv6Role: Sendable {
    private let path: String
    /// Whether the machine was no router: a cache of the file, so that the disk is asked only once. Nil until it is
    /// known.
    private var wasHost: Bool?
    private var previous: Forwarding?

    package init(path: String) { self.path = path }

    /// - Returns: whether the machine must not pass packets between its other networks.
    mutating func follow(_ wanted: Forwarding, in network: AnyIPBlock) -> Bool {
        let (stored, isChange) = (wasHost ?? Files.exists(path), wanted != previous)
        let isHost: Bool
        switch wanted {
        case .on: isHost = false
        case .off: isHost = stored && !(isChange && Self.endForwarding(for: network))
        case .forContainers:
            isHost =
                IPv6Forwarding.inKernel != .on || (stored || isChange && Self.isGuarded) && !Self.isConfiguredAsRouter
        }
        // If the disk refuses it, this instance still knows.
        if isHost, !stored { try? Files.write([], to: path, mode: 0o600, isDurable: false) }
        if stored, !isHost { unlink(path) }
        wasHost = isHost
        previous = wanted
        return isHost && wanted == .forContainers
    }

    /// Call this before the network's rules are removed for good.
    package func end(in network: AnyIPBlock?) {
        if Files.exists(path), let network { _ = Self.endForwarding(for: network) }
        unlink(path)
    }

    /// Turns off the forwarding that a runtime has turned on for this network.
    /// - Returns: false if it stays on because other containers have IPv6.
    private static func endForwarding(for network: AnyIPBlock) -> Bool {
        guard IPv6Forwarding.inKernel == .on, !isConfiguredAsRouter else { return true }
        guard var netlink = try? NetlinkSocket(), let links = try? netlink.links(),
            let addresses = try? netlink.addresses(family: .v6), let networks = try? IPv6Forwarding.networks(&netlink)
        else { return false }
        let bridges = Set(links.filter { $0.kind == "bridge" }.map(\.index)).subtracting(LAN.bridges(among: links))
        let servesOthers = addresses.contains {
            bridges.contains($0.interfaceIndex) && $0.isGlobal && !network.contains($0.address)
        }
        return !servesOthers && networks.allSatisfy { $0 == network } && (try? IPv6Forwarding.setting.set(0)) != nil
    }

    /// Whether another Felt network on this machine knows that it is no router.
    private static var isGuarded: Bool {
        ((try? FirewallTable.all()) ?? []).contains { table in
            table.isOwn && table.family == IPFamily.v6.number
                && (try? TableListing.read(table.name, .v6))?.rules.contains { $0.chain == "exits" } == true
        }
    }

    private static var isConfiguredAsRouter: Bool {
        let files = Files.entries(of: "/etc/sysctl.d").filter { $0.hasSuffix(".conf") }.map { "/etc/sysctl.d/\($0)" }
        return (files + ["/etc/sysctl.conf"]).contains { file in
            let lines = String(decoding: (try? Files.read(file)) ?? [], as: UTF8.self).split(
                whereSeparator: \.isNewline)
            return lines.contains {
                $0.filter { !$0.isWhitespace }.replacing("/", with: ".").hasPrefix("net.ipv6.conf.all.forwarding=1")
            }
        }
    }
}
