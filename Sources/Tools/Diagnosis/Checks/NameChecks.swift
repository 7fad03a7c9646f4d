internal import Addressing
internal import ControlAPI

/// Checks of containers' names.
enum NameChecks {
    static func answers(_ facts: Facts) -> Finding? {
        guard let names = facts.names else { return nil }
        let why = "Containers on this machine cannot find others by name. Addresses and other DNS names still work."
        let restart = "systemctl restart \(names.instance.nameServerUnit)"
        if let problem = names.dnsmasqProblem {
            return Finding(
                "names-no-dnsmasq", what: problem, why: why,
                fix: facts.packages.install(.dnsmasq, then: restart)
                    + "   # \(Requirement.dnsmasq.oldest) or later; or give feltd --no-names")
        }
        if let problem = names.status.diversionProblem {
            let module = problem.split(separator: " ").first { $0.hasPrefix("nft_") }
            let fix =
                module.map { "modprobe \($0)   # or install a kernel that has it" }
                ?? "journalctl -u feltd   # the kernel needs NAT and conntrack zones"
            return Finding(
                "names-not-diverted", what: "queries for \(names.status.suffix) cannot be diverted: \(problem)",
                why: why, fix: fix + "; or give feltd --no-names")
        }
        guard let (name, failure) = names.unresolved else { return nil }
        return switch failure {
        case .unanswered:
            Finding(
                "names-unanswered", subject: name, what: "dnsmasq does not answer for \(name)", why: why,
                fix: "\(restart)   # without systemd: leasectl names serve")
        case .noRoute:
            Finding(
                "names-no-nameserver", subject: name,
                what: "there is no route to any server in /etc/resolv.conf, so no query for \(name) is sent", why: why,
                fix: "echo nameserver 127.0.0.1 >>/etc/resolv.conf   # it must be among the first three")
        case .notDiverted:
            Finding(
                "names-not-diverted", subject: name, what: "a query for \(name) does not reach dnsmasq", why: why,
                fix:
                    "nft list ruleset   # begin each chain that drops the query or its answer with: "
                    + "meta l4proto udp ct status dnat ct reply proto-src \(names.status.port) accept"
            )
        }
    }

    static func publishing(_ facts: Facts) -> [Finding] {
        guard let names = facts.names else { return [] }
        let watchers = names.deadWatchers.map { runtime in
            Finding(
                "names-watcher-down", subject: runtime, what: "nothing publishes the names of \(runtime)'s containers",
                why: "New containers get no name, and stopped ones keep theirs.",
                fix: "systemctl enable --now \(names.instance.nameWatcherUnit(runtime))   "
                    + "# without systemd: leasectl names watch \(runtime)")
        }
        let skipped = names.status.problems.prefix(1).map { problem in
            Finding(
                "names-skipped", what: problem, why: "These names do not resolve. The others do.",
                fix: "leasectl names >/dev/null   # correct the lines that it lists")
        }
        let shared = names.machines.filter { $0.value.count > 1 }.sorted { $0.key < $1.key }.map { label, machines in
            Finding(
                "names-label-shared", subject: label,
                what: "\(machines.sorted().listed(4)) share the domain \(label).\(names.status.suffix)",
                why: "A name with this machine in it has the addresses of containers on all of them.",
                fix: "leasectl members   # give them a --name that differs before the first dot")
        }
        return watchers + skipped + shared
    }
}
