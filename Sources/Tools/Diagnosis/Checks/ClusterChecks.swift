internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// The pool, the releases, copied machines and unknown ones.
enum ClusterChecks {
    static func fullPool(_ facts: Facts) -> Finding? {
        guard let pool = facts.status?.pool, pool.total > 0, pool.used * 100 >= pool.total * 90 else { return nil }
        return Finding(
            pool.free == 0 ? .poolFull : .poolLow,
            what: "\(pool.used) of \(pool.total) subnets are used, \(pool.free) free",
            why: "If no subnet is free, a new machine gets none, and its containers have no network.",
            fix: makeRoom(facts))
    }

    /// A machine that is absent may only be off, so no command takes its subnet.
    private static func makeRoom(_ facts: Facts) -> Fix {
        let absent = facts.leases.filter { $0.liveness == .unreachable }
        guard absent.isEmpty else {
            let (forget, place) = facts.authorityText("node \(facts.removalVerb) NODE")
            return .run(
                "\(.leasectl) list",
                note: "machines that do not answer: \(absent.count); if one is gone for good, run\(place): \(forget)")
        }
        guard
            let unused = facts.leases.first(where: {
                !$0.isSelf && $0.liveness == .alive && $0.leaseClass == .confirmed
            })
        else {
            return .run(
                "\(.leasectl) list", note: "release what is not needed, or start a new cluster with a larger --network")
        }
        return facts.withAuthority(
            "\(.leasectl) release \(unused.nodeID)", note: "only if it will not run containers; so far it has run none")
    }

    static func versions(_ facts: Facts) -> Finding? {
        /// Returns a sort key in which 0.6.0~git20270105 precedes 0.6.0, as it does for dpkg.
        func numbers(_ version: String) -> [Int] {
            let numbers = version.split { !$0.isNumber }.compactMap { Int($0) }
            return version.contains("~") ? numbers : numbers + [.max]
        }
        let current = facts.members.filter { $0.liveness == .alive && !$0.version.isEmpty }
        let byVersion = Dictionary(grouping: current, by: \.version)
        guard byVersion.count > 1 else { return nil }
        let words = byVersion.sorted { ($1.value.count, $0.key) < ($0.value.count, $1.key) }.map {
            "\($0) on \($1.map(\.node).sorted().listed(3))"
        }
        let newest = byVersion.keys.max { numbers($0).lexicographicallyPrecedes(numbers($1)) }
        let older = current.filter { $0.version != newest }
        return Finding(
            .versionsDiffer,
            what: "nodes run different releases: \(words.prefix(4).joined(separator: "; "))"
                + (words.count > 4 ? "; and \(words.count - 4) more releases" : ""),
            why: "This is normal during an upgrade, but new features work only once all nodes have them.",
            fix: facts.upgradeFelt(on: older))
    }

    static func gossipVersions(_ facts: Facts) -> [Finding] {
        facts.evidence(of: Detectors.gossipVersion).map { peer in
            let member = facts.members.first { $0.liveness != .alive && facts.host(of: $0) == peer.address }
            let name = member?.node
            let isPeerOlder = peer.gossipVersion < peer.ownGossipVersion
            // The address of an unknown sender may be its router's.
            let upgrade = member.map { facts.upgradeFelt(on: [$0]) } ?? .byHand("upgrade Felt on that machine")
            return Finding(
                .gossipVersion, subject: name ?? "\(peer.address)",
                what:
                    "\(name ?? "the machine") at \(peer.address) speaks version \(peer.gossipVersion) of Felt's protocol, "
                    + "and this node version \(peer.ownGossipVersion)",
                why: "Neither node learns of the other's changes until the older release is upgraded.",
                fix: isPeerOlder ? upgrade : facts.packages.upgradeFelt)
        }
    }

    /// Machines behind NAT must call first, so they lose their only public member if its address changes.
    static func singleAddressNote(_ facts: Facts) -> String? {
        let hidden = Set(facts.leases.filter { $0.behindNAT == true }.map(\.nodeID))
        let members = facts.members.filter { $0.liveness != .banned && $0.role != .departed }
        let open = members.filter { !hidden.contains($0.nodeID) && $0.address?.address.isPrivate == false }
        guard !hidden.isEmpty, open.count == 1, let address = open[0].address?.address,
            members.allSatisfy({ $0.publicName == nil })
        else { return nil }
        return "the machines behind NAT depend on \(open[0].node) at \(address), and can lose it if that address "
            + "changes; point a DNS name at it, and run on \(open[0].node): feltd up --public-ip NAME"
    }

    // MARK: Machines that were copied from one image

    static func names(_ facts: Facts) -> [Finding] {
        let current = facts.members.filter { $0.liveness != .left && $0.liveness != .banned }
        let shared = Dictionary(grouping: current, by: \.node).filter { $0.value.count > 1 }
        return shared.sorted { $0.key < $1.key }.map { name, members in
            let places = members.map { member in
                "\(member.nodeID.short) " + (facts.host(of: member).map { "at \($0)" } ?? "behind NAT")
            }.sorted()
            return Finding(
                .cloneName, subject: name, what: "\(members.count) nodes are called \(name): \(places.listed(4))",
                why:
                    "The name is ambiguous in commands and rules. One machine may be a copy or a reinstallation of the other.",
                fix: remedy(named: name, members, facts))
        }
    }

    private static func remedy(named name: String, _ members: [MemberInfo], _ facts: Facts) -> Fix {
        let live = members.filter { $0.liveness.isLive == true }
        guard live.count > 1, let last = live.max(by: { $0.nodeID < $1.nodeID }) else {
            // Only an earlier installation of the live machine will never come back for sure. Machines of two
            // sites may have the same private address.
            let replaced = members.filter { member in
                guard let current = live.first, member.liveness.isLive != true else { return false }
                let isLocated = [member, current].allSatisfy { facts.host(of: $0) != nil }
                return isLocated && member.address == current.address
            }
            guard !replaced.isEmpty else {
                return .run(
                    "\(.leasectl) members -o wide",
                    note: "rename a machine, or \(facts.removalVerb) the one that will never return")
            }
            let commands = replaced.map { member -> Wording in "\(.leasectl) node \(facts.removalVerb) \(member.nodeID)"
            }
            let fix = facts.withAuthority(commands.dropFirst().reduce(commands[0]) { "\($0); \($1)" })
            guard facts.status?.access != nil else { return fix }
            let (succession, place) = facts.authorityText(
                "node approve \(live[0].nodeID) --replace \(replaced[0].nodeID.short)")
            return fix.noting(
                "to give its subnet, groups and rules to the new machine, also run\(place): \(succession)")
        }
        let other = "\(name)-\(last.nodeID.rawValue.prefix(4))".asShellWord
        let rename = Fix.run("hostnamectl set-hostname \(other) && \(.restart)", note: "or change its --name")
        return facts.fix(rename, on: [last])
    }

    static func fingerprints(_ facts: Facts) -> [Finding] {
        let live = Dictionary(facts.members.filter { $0.liveness.isLive == true }.map { ($0.nodeID, $0) }) { $1 }
        let current = facts.machines.filter { live[$0.nodeID] != nil && $0.fingerprint != 0 }
        let groups = Dictionary(grouping: current, by: \.fingerprint).values.filter { group in
            // Several daemons on this machine are not copies.
            let isHere = group.contains { $0.nodeID == facts.status?.nodeID } && group.count <= facts.daemonsHere
            return group.count > 1 && !isHere
        }
        let machines = groups.map { group in group.sorted { ($0.node, $0.nodeID) < ($1.node, $1.nodeID) } }
        return machines.sorted { $0[0].nodeID < $1[0].nodeID }.map { machines in
            let nodes = machines.map { "\($0.node) (\($0.nodeID.short))" }
            // systemd-machine-id-setup would take the same ID again, from D-Bus's copy or from the hypervisor.
            let renew = Fix.run(
                "tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id && rm -f /var/lib/dbus/machine-id && \(.restart)",
                note: facts.status?.access == nil
                    ? "gives it a new subnet: then run `leasectl network RUNTIME` there"
                    : "cuts it off until the admin runs the approval that `leasectl status` then prints there")
            return Finding(
                .cloneFingerprint, subject: nodes[0],
                what: "\(nodes.count) nodes have one machine identity: \(nodes.listed(4))",
                why: "They are copies of one image. Felt needs distinct identities to detect a copied state directory.",
                fix: facts.fix(renew, on: machines.dropFirst().compactMap { live[$0.nodeID] }))
        }
    }

    // MARK: Unknown machines

    static func unknownKey(_ facts: Facts) -> Finding? {
        // Removed machines keep trying, and members that are behind catch up by themselves.
        guard facts.status?.access == nil else { return nil }
        guard let count = facts.counted["datagramsUnknownKey"], count > 0 else { return nil }
        return Finding(
            .keyUnknown, what: "\(count) packets arrived that are encrypted with a key that this node lacks",
            why: "The sender is an unknown machine that tries to join, or a member with a different or removed key.",
            fix: .run(
                "journalctl -u \(.unit) -g datagrams-rejected",
                note: "names the sender; if it is yours, join it with `\(.leasectl) token`")
        )
    }

    static func fullTable(_ facts: Facts) -> Finding? {
        // The most members that gossip accepts: twice the number of subnets, and at least 4,096.
        guard let pool = facts.status?.pool, facts.members.count >= max(4_096, 2 * pool.total) else { return nil }
        let (ban, place) = facts.authorityText("node ban NODE")
        return Finding(
            .membersFull,
            what: "\(facts.members.count) members are known, more than \(pool.total) subnets can need",
            why:
                "Someone who has the cluster's key is creating fake members. They stay listed until real nodes replace them.",
            fix: .run(
                "\(.leasectl) events",
                note: "shows who; then run\(place) \(ban), which also changes the key"))
    }
}
