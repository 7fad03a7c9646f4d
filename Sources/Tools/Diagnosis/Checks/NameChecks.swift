internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Inspection
internal import Problems

/// Checks of containers' names.
enum NameChecks {
    static func answers(_ facts: Facts) -> Finding? {
        guard let names = facts.names else { return nil }
        let why = "Containers on this machine cannot find others by name. Addresses and other DNS names still work."
        let restart: Wording = "\(.systemctl) restart \(names.instance.nameServerUnit)"
        if let problem = facts.evidence(of: Detectors.namesNoDnsmasq).first {
            return Finding(
                .namesNoDnsmasq, what: problem, why: why,
                fix: facts.packages.install(.dnsmasq, then: restart).noting(
                    "\(Requirement.dnsmasq.oldest) or later; or give feltd --no-names"))
        }
        if let problem = facts.evidence(of: Detectors.namesNotDiverted).first {
            let fix =
                names.status.missingModule.map {
                    Fix.run("modprobe \($0.asShellWord)", note: "or install a kernel that has it")
                }
                ?? .run("journalctl -u \(.unit)", note: "the kernel needs NAT and conntrack zones")
            return Finding(
                .namesNotDiverted, what: "queries for \(names.status.suffix) cannot be diverted: \(problem)",
                why: why, fix: fix.noting("or give feltd --no-names"))
        }
        if let name = facts.evidence(of: Detectors.namesUnanswered).first {
            return Finding(
                .namesUnanswered, subject: name, what: "dnsmasq does not answer for \(name)", why: why,
                fix: .run(restart, note: "without systemd: \(.leasectl) names serve"))
        }
        if let name = facts.evidence(of: Detectors.namesNoNameserver).first {
            return Finding(
                .namesNoNameserver, subject: name,
                what: "there is no route to any server in /etc/resolv.conf, so no query for \(name) is sent", why: why)
        }
        guard let (name, failure) = names.unresolved, failure == .notDiverted else { return nil }
        return Finding(
            .namesNotDiverted, subject: name,
            what: "a query for \(name) does not reach dnsmasq, or its answer is dropped",
            why: why,
            fix: .run(
                "nft list ruleset",
                note: """
                    begin each chain that drops them with a rule of its own program. For iptables: -p udp -m conntrack \
                    --ctstate DNAT --ctreplsrcport \(names.status.port) -j ACCEPT. For nft: meta l4proto udp ct status \
                    dnat ct reply proto-src \(names.status.port) accept
                    """))
    }

    static func droppedQueries(_ facts: Facts) -> [Finding] {
        facts.queryDrops.prefix(1).map { drop in
            Finding(
                .namesNotDiverted, subject: drop.chain,
                what: "\(drop.chain) drops the containers' queries for Felt's names: \(drop.words)",
                why: "Containers on this machine cannot find others by name.",
                fix: FirewallDrop.remedy(for: [drop], facts))
        }
    }

    static func publishing(_ facts: Facts) -> [Finding] {
        guard let names = facts.names else { return [] }
        let watchers = facts.evidence(of: Detectors.namesWatcherDown).map { runtime in
            Finding(
                .namesWatcherDown, subject: runtime, what: "nothing publishes the names of \(runtime)'s containers",
                why:
                    "New containers get no name, and stopped ones keep theirs. Allow rules for these names open nothing.",
                fix: .run(
                    "systemctl enable --now \(names.instance.nameWatcherUnit(runtime))",
                    note: "without systemd: \(.leasectl) names watch \(runtime)"))
        }
        let skipped = [Detectors.namesSkipped, Detectors.names].compactMap { detector in
            facts.evidence(of: detector).first.map { reason in
                Finding(
                    detector.problem, what: reason, why: "These names do not resolve. The others do.",
                    fix: .run("\(.leasectl) names >/dev/null", note: "correct the lines that it lists"))
            }
        }
        let shared = names.machines.filter { $0.value.count > 1 }.sorted { $0.key < $1.key }.map { label, machines in
            Finding(
                .namesLabelShared, subject: label,
                what: "\(machines.sorted().listed(4)) share the domain \(label).\(names.status.suffix)",
                why: "A name with this machine in it has the addresses of containers on all of them.",
                fix: .run("\(.leasectl) members", note: "give them a --name that differs before the first dot"))
        }
        return watchers + skipped + shared
    }
}

extension Facts {
    /// doctor's notes on the names that a Compose service shares with other containers. That may be intended.
    package var sharedNames: [String] { evidence(of: Detectors.namesServiceShared).map(\.words) }

    /// doctor's notes on the names that have no answer. Those for which clients have asked come first.
    package var unansweredNames: [String] {
        let asked = evidence(of: Detectors.namesAmbiguous)
        return asked + (names?.all.reasons ?? []).filter { !asked.contains($0) }
    }

    /// doctor's notes on the machines whose DNS name is not the one that lists show.
    package var dnsNotes: [String] { daemon.members.compactMap(\.dnsNote) }
}
