internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import POSIX
internal import Problems

/// The daemon of this node.
enum DaemonChecks {
    static func down(_ facts: Facts) -> Finding? {
        guard !facts.isRunning else { return nil }
        if !facts.store.isReadable {
            return Finding(
                .storeSlow, subject: facts.store.path, what: "\(facts.daemonProblem ?? ""), which does not answer",
                why: "feltd cannot start without its store. Containers keep the routes that they have.",
                fix: .run("dmesg --level err,warn | tail", note: "is the disk worn out, or frozen?"))
        }
        if facts.isStarting, let problem = facts.daemonProblem {
            return Finding(
                .notReady, what: problem, why: "Until then, containers here cannot reach other machines.",
                fix: .run(
                    "ip -brief address", needsRoot: false,
                    note: "feltd needs an interface with an address and a way to the others"))
        }
        let problem = facts.daemonProblem ?? "feltd is not running"
        guard !facts.hasNeverJoined else {
            let byHand: Wording =
                "to join a cluster, put its token into this instance's settings as `join` (man feltd), and start feltd"
            return Finding(
                .daemonDown, what: "\(problem), and this machine belongs to no cluster yet",
                why: "Without a token, feltd creates a new cluster when it starts.",
                fix: .byHand(
                    facts.instance != .unnamed
                        ? byHand : "to join a cluster, \(joining); \(founding)"
                )
            )
        }
        let verb = facts.isHung ? "restart" : "start"
        return Finding(
            .daemonDown, what: problem,
            why: "Routes stay, but nobody updates them, and the others see this node as unreachable.",
            fix: .run("\(.systemctl) \(verb) \(.unit) || journalctl -u \(.unit) -n 5"))
    }

    private static let joining =
        "paste here the line that `feltd up` prints on one of its machines, or `leasectl invite` if it has an admin"
    private static let founding: Wording = "only on the first machine of a new one, run `\(.up)`"

    /// The members refuse this node, or it has left them. That explains all else.
    static func outside(_ facts: Facts) -> Finding? {
        guard let status = facts.status else { return nil }
        let why = "The other machines exchange no packets with this one."
        if let refusal = facts.evidence(of: Detectors.refused).first {
            return Finding(.refused, what: refusal, why: why, fix: status.access?.cure)
        }
        if facts.has(Detectors.departed) {
            return Finding(.departed, what: "this machine has left the cluster (leasectl leave)", why: why)
        }
        guard facts.has(Detectors.banned) else { return nil }
        let identity = "\(Files.parent(of: facts.store.path))/identity".asShellWord
        let join = facts.instance == .unnamed ? "the cluster, \(joining)" : "the cluster, start feltd with a new token"
        return Finding(
            .banned, subject: status.node, what: "this node is banned from the cluster",
            why: "\(why) \(facts.mention("\(.leasectl) events")) names the node that banned it.",
            fix: .run(
                "\(.systemctl) stop \(.unit) && mv \(identity) \(identity).banned",
                note: "only if the ban was a mistake; then, to join \(join)"))
    }

    /// Turns the problems that feltd reports into findings. This is the fallback when no check has found anything.
    static func reported(_ facts: Facts) -> [Finding] {
        facts.reported.filter(\.failsStatus).map { problem in
            Finding(
                problem, what: "this machine \(problem.text)",
                why: "feltd reports this problem, but none of doctor's checks found its cause.",
                fix: problem.fix == .doctor ? .readLog : nil)
        }
    }

    static func notReady(_ facts: Facts) -> Finding? {
        // A kernel that merely lags is left to `reported`, which has seen it twice.
        guard facts.has(Detectors.notReady), let status = facts.status, !status.ready else { return nil }
        let why = "Until then, containers here cannot reach other machines."
        let what =
            switch (status.state, status.lease) {
            case (.joining, _): "feltd waits for an answer from its cluster"
            case (.exhausted, _): "feltd waits for a free subnet"
            case (_, nil): "feltd has no subnet yet"
            case (_, let lease?): "feltd has yet to set up the routes and the firewall for \(lease)"
            }
        return Finding(facts.has(Detectors.noSubnet) ? .noSubnet : .notReady, what: what, why: why, fix: .readLog)
    }

    static func settings(_ facts: Facts) -> [Finding] {
        let notes = (facts.status?.settingWarnings ?? []).filter { $0.subject != .ipv6 }
        // feltd may be down, or the file may have changed since it started.
        let lines = facts.environmentProblems.filter { problem in
            !notes.contains { $0.subject.rawValue == problem.place }
        }
        let restart: Wording = facts.hasNeverJoined ? "" : ", then run: \(.restart)"
        let unreported = lines.map { line in
            Finding(
                .settingTolerated, subject: line.place, what: "\(line.place): \(line.message)",
                why: "The line does not have the intended effect, and a new machine would refuse to start with it.",
                fix: .byHand("correct \(line.place)\(restart)"))
        }
        return unreported
            + notes.map { note in
                Finding(
                    note.isFatal ? .settingFatal : .settingTolerated, subject: "\(note.subject)",
                    what: "\(note.subject): \(note.message)",
                    why: note.isFatal
                        ? "feltd runs with its previous settings until the next restart or power cut."
                        : "feltd runs as it did before, but a new machine cannot join with this setting.",
                    fix: .byHand("correct \(note.subject), then run: \(.restart)"))
            }
    }

    /// The node has seeds, and has never heard another node.
    static func alone(_ facts: Facts) -> Finding? {
        let seeds = facts.silentSeeds
        guard !seeds.isEmpty else { return nil }
        let drop = facts.drops.first { $0.traffic == .gossip }
        return Finding(
            .seedsSilent,
            what: "none of the --join addresses has answered: \(seeds.map(\.description).listed(3))",
            why: (facts.status?.state == .joining
                ? "This node waits for its cluster: " : "This node is a cluster of its own: ")
                + (drop.map { "\($0.chain) drops their packets, \($0.words)." }
                    ?? "feltd does not run there, a firewall blocks UDP, or the keys or releases do not match."),
            fix: PathAdvice(facts).forSilentSeeds)
    }

    /// The causes for which no member hears this node, although the network is in order.
    static func separated(_ facts: Facts) -> Finding? {
        if let rival = facts.evidence(of: Detectors.split).first {
            return Finding(
                .split, subject: rival, what: "\(rival) follows another admin: access was enabled twice",
                why: "The machines of the two admins have different keys, and ignore each other.",
                fix: facts.withAuthority(
                    "\(.leasectl) invite",
                    note: "paste such a line on each of the other admin's machines; or invite these machines there"))
        }
        guard facts.has(Detectors.accessWaiting) else { return nil }
        return Finding(
            .accessWaiting, what: "this node has not received the list of members (the roster)",
            why: "No member is running and reachable, or the members do not know the key in this machine's key file."
        )
    }

    static func waiting(_ facts: Facts) -> [Finding] {
        (facts.status?.access?.waiting ?? []).compactMap { machine in
            guard let knock = machine.knock else { return nil }
            let previous = knock.claimsToHaveBeen
            // A machine that was installed again makes no claim, but keeps its name.
            let predecessor = facts.members.first { member in
                member.liveness.isLive != true
                    && (previous.map { $0.nodeID == member.nodeID } ?? (member.node == machine.node))
            }
            let claim = previous.map { ", and claims to have been \($0.node)" } ?? ""
            let replacing = previous == nil ? "" : predecessor.map { " --replace \($0.nodeID.short)" } ?? ""
            let effect = predecessor.map { "; \(AccessInfo.note(onReplacing: $0.nodeID))" } ?? ""
            return Finding(
                .machineWaiting, subject: "\(machine.nodeID)",
                what:
                    "a refused machine at \(machine.address?.description ?? "?") calls itself \(quoted(machine.node))\(claim)",
                why:
                    "It is not a member (\(knock.reason)). It may be a machine of yours on a new disk or board, or a thief's.",
                fix: .run(
                    "\(.leasectl) node approve \(machine.nodeID)\(replacing)",
                    note: "only if you have a machine at that address\(effect)"))
        }
    }

    static func recovery(_ facts: Facts) -> Finding? {
        guard facts.status?.access?.lacksRecoveryLine == true else { return nil }
        return Finding(
            .recoveryUnprepared, what: "the recovery line has not been saved",
            why:
                "If this machine is lost, the recovery code works only on another member, where somebody has to log in.",
            fix: .run("\(.leasectl) access recovery-line", note: "keep it with the recovery code"))
    }

    static func undoneRemovals(_ facts: Facts) -> [Finding] {
        facts.evidence(of: Detectors.trustsRemoved).map { node in
            let name = facts.members.first { $0.nodeID == node }?.node ?? "\(node)"
            return Finding(
                .trustsRemoved, subject: name, what: "\(name) was removed, but a recovery has listed it again",
                why: "The removal had not reached the new admin, so the machine has the key and its routes again.",
                fix: facts.withAuthority(
                    "\(.leasectl) node remove \(node) --force",
                    note: "if the machine should stay, restart feltd here instead")
            )
        }
    }

    static func unenforced(_ facts: Facts) -> Finding? {
        facts.evidence(of: Detectors.unenforced).first.map { note in
            Finding(
                .unenforced, what: note.message,
                why: "A machine that cannot tell allowed packets from forbidden ones accepts neither.",
                fix: fix(for: note, facts))
        }
    }

    /// feltd tries again within 30 s, so no fix restarts it.
    private static func fix(for note: StatusInfo.Note, _ facts: Facts) -> Fix {
        guard let package = note.crashedPackage else {
            return note.missingPackage.map { facts.packages.install(package: $0) } ?? .readLog
        }
        let upgrade = facts.packages.upgrade(package: package)
        guard package == "nftables" else { return upgrade }
        return upgrade.noting(
            "nft crashes on sets that a later nft has made: if there is no update, use the same nft everywhere")
    }

    static func refused(_ facts: Facts) -> [Finding] {
        facts.evidence(of: Detectors.dataplane).map { note in
            if [.firewall, .filter].contains(note.subject) {
                return Finding(
                    .dataplane, subject: "\(note.subject)", what: "the firewall: \(note.message)",
                    why: note.subject == .filter
                        ? "Without the filter, every host that reaches this machine can send to its containers."
                        : "The firewall's rules are not as planned.",
                    fix: fix(for: note, facts))
            }
            if let module = note.missingModule {
                let load = Fix.run("modprobe \(module.asShellWord)", note: "feltd then creates the device by itself")
                return Finding(
                    .dataplane, subject: "\(note.subject)", what: note.message,
                    why: "Without \(note.subject), no packet passes through the tunnel.",
                    fix: note.missingPackage.map { facts.packages.install(package: $0) } ?? load)
            }
            let other = note.subject == .dataplane ? facts.rivalTunnel : nil
            return Finding(
                .dataplane, subject: "\(note.subject)", what: "the kernel refused \(note.subject): \(note.message)",
                why: "Containers in that subnet cannot be reached from this machine.",
                fix: other.map { Fix.run("ip link del \($0.asShellWord)", note: "if nothing uses it") } ?? .readLog)
        }
    }

    static func skipped(_ facts: Facts) -> [Finding] {
        // A node that is gone needs no route.
        let gone = facts.members.filter { $0.liveness.isLive != true }
        return (facts.status?.dataplane.skipped ?? []).filter { note in
            !gone.contains { note.isAbout($0.node, $0.nodeID) }
        }.map { note in
            // An address: several nodes may have the same name.
            let subnet = facts.leases.first { note.isAbout($0.node, $0.nodeID) }?.subnet
            let address = subnet?.base.description ?? "ADDRESS"
            return Finding(
                .peerSkipped, subject: "\(note.subject)", what: "\(note.subject) has no route: \(note.message)",
                why: "Containers there cannot be reached from here.",
                fix: note.isBeyondLink == true
                    ? .byHand("plain routes need one LAN: put both machines into it, or give both --backend wireguard")
                    : .run("\(.leasectl) trace \(address)"))
        }
    }
}

extension StatusInfo.Note {
    /// Whether the subject is this node's name, or the beginning of its ID.
    fileprivate func isAbout(_ node: String, _ nodeID: NodeIdentifier) -> Bool {
        subject.rawValue == node || nodeID.rawValue.hasPrefix(subject.rawValue)
    }
}

/// Clock, alerts and checksums.
enum MachineChecks {
    /// The earliest plausible Unix time, 2020-01-01. No version of Felt is older.
    private static let oldest: Int64 = 1_577_836_800

    static func clock(_ facts: Facts) -> Finding? {
        guard facts.wallClock < oldest else { return nil }
        return Finding(
            .clockUnset, what: "the wall clock says \(1970 + max(0, facts.wallClock) / 31_556_952)",
            why: "Felt does not need the clock, but certificates, logs and whatever runs in containers do.")
    }

    static func alerts(_ facts: Facts) -> Finding? {
        guard facts.hasIdleAlerts else { return nil }
        return Finding(
            .alertsOff, what: "/etc/felt/alert.env exists, but felt-alert is not enabled",
            why: "This machine sends no alerts after a boot.",
            fix: .run("systemctl enable --now felt-alert", note: "if it should send none, remove that file"))
    }

    /// The notes on wrong checksums that feltd does not report. They may be old, or a stranger's.
    static func checksumNotes(_ facts: Facts) -> [String] {
        (checksums(facts) == nil ? facts.evidence(of: Detectors.checksumErrors) : []).map {
            "\($0.wrong) \($0.transport) packets have had wrong checksums since the boot; that matters only if TCP fails"
        }
    }

    static func checksums(_ facts: Facts) -> Finding? {
        let wrong = facts.evidence(of: Detectors.checksumErrors).map {
            "\($0.wrong) \($0.transport) packets beside \($0.good) good ones"
        }
        guard !wrong.isEmpty, facts.reported.contains(.checksumErrors) else { return nil }
        // udev applies only the first .link file that matches a device, so the setting has to extend Felt's.
        let folder = "/etc/systemd/network/10-felt.link.d"
        let now = "ethtool -K \(facts.plan.deviceName.asShellWord) tx-checksum-ip-generic off"
        let lasting = "printf '[Link]\\nTransmitChecksumOffload=no\\n' >\(folder)/checksums.conf"
        return Finding(
            .checksumErrors, subject: facts.plan.deviceName,
            what: "\(wrong.joined(separator: " and ")) came with wrong checksums",
            why: "A peer's network card does not finish checksums inside VXLAN: ping works, connections hang.",
            fix: .run(
                "mkdir -p \(folder) && \(lasting) && \(now)",
                note: "on the peers that send them; this finding then ends within a minute")
        )
    }
}

/// The database.
enum StoreChecks {
    /// Transactions a second. An idle cluster writes none.
    private static let maxWrites = 2.0
    private static let minWrites: UInt64 = 5
    /// Seconds. A healthy disk needs milliseconds.
    private static let maxWriteSeconds = 1.0

    static func unreadable(_ facts: Facts) -> Finding? {
        let store = facts.store
        guard !store.exists || store.failure != nil else { return nil }
        // Before its first start, a node has no database.
        if !store.exists, facts.isStarting { return nil }
        let path = store.path.asShellWord
        // feltd leaves a file alone that may be somebody else's.
        let move =
            store.isForeign
            ? "for end in '' -wal -shm; do [ ! -e \(path)$end ] || mv \(path)$end \(path).old$end; done; " : ""
        return Finding(
            .storeUnreadable, subject: store.path, what: store.failure ?? "\(store.path) does not exist",
            why:
                "Without the database, a restarted feltd does not know its subnet or its peers until it has joined again.",
            fix: .run("\(move)\(.restart)", note: "feltd then learns its peers again"))
    }

    static func damaged(_ facts: Facts) -> Finding? {
        guard !facts.store.problems.isEmpty else { return nil }
        return Finding(
            .storeDamaged, subject: facts.store.path, what: facts.store.problems.listed(1),
            why: "The next start moves damaged data away, and learns the peers again.")
    }

    static func unwritable(_ facts: Facts) -> Finding? {
        let store = facts.store
        let folder = Files.parent(of: store.path).asShellWord
        guard let fault = facts.evidence(of: Detectors.store).first else { return nil }
        let what =
            switch fault {
            case .writeFailed(let problem): problem
            case .readOnly: "the file system of \(store.path) is read-only"
            case .nearlyFull(let free): "the file system of \(store.path) has \(free) bytes left"
            }
        let clean = facts.packages.clean.map { "; \($0)" } ?? ""
        return Finding(
            .store, subject: store.path, what: what,
            why: "A new lease is not used before it is on disk; a restart loses changes that were not written.",
            fix: .run(
                facts.machine.isDiskReadOnly
                    ? "mount -o remount,rw \"$(findmnt -no TARGET -T \(folder))\""
                    : "df -h \(folder); journalctl --vacuum-size=50M\(clean)"))
    }

    static func slow(_ facts: Facts) -> Finding? {
        guard let seconds = facts.status?.store.writingSeconds, seconds >= maxWriteSeconds else { return nil }
        return Finding(
            .storeSlow, subject: facts.store.path,
            what: "the disk has not finished a write for \(Int(seconds)) s",
            why:
                "Routing continues, but a new lease or key has to wait for the disk. Worn-out flash storage is a common cause.",
            fix: .run("dmesg --level=err,warn | tail", note: "is the disk failing?"))
    }

    static func busy(_ facts: Facts) -> Finding? {
        let store = facts.store
        guard store.writes >= minWrites, store.seconds > 0, Double(store.writes) > store.seconds * maxWrites else {
            return nil
        }
        return Finding(
            .storeBusy, subject: store.path,
            what: "\(store.writes) writes to the database in \(Int(store.seconds.rounded(.up))) s",
            why:
                "An idle cluster writes nothing, so something keeps changing it. Constant writes wear out flash storage."
        )
    }
}
