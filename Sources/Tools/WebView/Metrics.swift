internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// The metrics of a snapshot.
enum ClusterMetrics {
    /// The maximum number of peers with a series of their own in a metric, such as the round trip. The size of a scrape
    /// must not grow with the cluster.
    static let maxPeers = 256
    static let maxCounters = 200

    static func text(_ snapshot: ClusterSnapshot, streamClients: Int, failedReadings: UInt64) -> String {
        var metrics = MetricsText()
        metrics.add("felt_up", "Whether feltd answers on its control socket.", snapshot.isUp)
        metrics.add(
            "felt_web_build_info", "The release of felt-web.", info: [("version", ControlProtocol.release)])
        metrics.add("felt_web_stream_clients", .gauge, "Browsers that follow the page live.", streamClients)
        metrics.add(
            "felt_web_failed_readings_total", .counter, "Times feltd was asked and did not answer.", failedReadings)
        // The last answer says nothing about the present.
        guard snapshot.isUp, let status = snapshot.status else { return metrics.text }
        if let version = snapshot.version {
            metrics.add("felt_build_info", "The release of feltd.", info: [("version", version.version)])
        }
        let fleet = snapshot.fleet()
        node(status, snapshot, &metrics)
        problems(status, &metrics)
        cluster(status, snapshot, fleet, &metrics)
        machines(fleet, &metrics)
        if let access = snapshot.access { roster(access, status, fleet, &metrics) }
        dataplane(status, &metrics)
        counters(status, &metrics)
        roundTrips(snapshot, &metrics)
        paths(status, snapshot, &metrics)
        encryption(status, snapshot, &metrics)
        if let status = status.names { names(status, &metrics) }
        return metrics.text
    }

    private static func node(_ status: StatusInfo, _ snapshot: ClusterSnapshot, _ metrics: inout MetricsText) {
        metrics.add(
            "felt_node_info", "This node.",
            info: [
                ("cluster", status.cluster), ("node", status.node), ("node_id", status.nodeID.rawValue),
                ("backend", status.chosenBackend.rawValue), ("state", status.state.rawValue),
            ])
        metrics.add(
            "felt_ready", "Whether the lease is held, the data plane stands and subnet.env is written.", status.ready)
        metrics.add("felt_lease_held", "Whether this node holds a subnet.", status.lease != nil)
        guard let subnet = status.lease?.description else { return }
        let own = snapshot.leases.first { $0.isSelf }
        metrics.add(
            "felt_lease_info", "This node's subnet and the class of its claim.",
            info: [("subnet", subnet), ("class", own?.leaseClass.rawValue ?? "")])
        if let own {
            metrics.add(
                "felt_lease_held_seconds", .gauge, "How long this node has held its subnet.", own.tenureSeconds)
        }
    }

    private static func problems(_ status: StatusInfo, _ metrics: inout MetricsText) {
        let problems = status.ownProblems
        metrics.add("felt_problems", .gauge, "How many problems this node has.", problems.count)
        metrics.add(
            "felt_problem", .gauge, "A problem that this node has.", problems.map { ([("problem", $0.code)], "1") })
    }

    /// A scrape asks no other machine, so the rows have only what this node knows.
    private static func machines(_ fleet: Fleet, _ metrics: inout MetricsText) {
        let all = fleet.rowsByHealth.distinct
        metrics.add(
            "felt_machines", .gauge, "All machines, by their health as this node sees it.",
            all.countsByHealth.map { ([("health", $0.health.rawValue)], "\($0.count)") })
        let rows = all.prefix(maxPeers)
        func identity(_ row: MachineRow) -> [(String, String)] {
            [("peer", row.node), ("peer_id", row.nodeID.rawValue)]
        }
        metrics.add(
            "felt_machine_info", .gauge, "A machine as this node sees it.",
            rows.map { row in
                let labels = [
                    ("health", row.health.rawValue), ("liveness", row.liveness.rawValue),
                    ("path", row.path?.kind.rawValue ?? ""), ("encrypted", row.path?.encrypted?.description ?? ""),
                    ("groups", row.groups?.joined(separator: ",") ?? ""), ("release", row.release ?? ""),
                    ("subnet", row.lease?.subnet.description ?? ""),
                ]
                return (identity(row) + labels, "1")
            })
        metrics.add(
            "felt_machine_problem", .gauge, "A machine's problem that this node sees.",
            rows.flatMap { row in row.problems.map(\.id).distinct.map { (identity(row) + [("problem", $0.code)], "1") }
            })
        metrics.add(
            "felt_machine_report_age_seconds", .gauge, "The age of the last report from beyond a metered uplink.",
            rows.compactMap { row in row.member?.reportAgeSeconds.map { (identity(row), "\($0)") } })
        metrics.add(
            "felt_machines_omitted", .gauge, "Machines beyond the \(maxPeers) with series of their own.",
            all.count - rows.count)
    }

    private static func roster(_ access: AccessInfo, _ status: StatusInfo, _ fleet: Fleet, _ metrics: inout MetricsText)
    {
        guard let version = access.version else { return }
        metrics.add("felt_roster_version", .gauge, "The version of this node's groups and rules.", version)
        metrics.add(
            "felt_roster_machines_behind", .gauge, "Live machines that have not applied that version.",
            fleet.rows.distinct.count { $0.has(.oldRoster) })
        metrics.add(
            "felt_roster_machines_waiting", .gauge, "On the admin: machines that wait for approval.",
            status.access?.waitingCount ?? 0)
        metrics.add("felt_roster_invitations_open", .gauge, "Invitations that are open.", access.invitations.count)
    }

    private static func cluster(
        _ status: StatusInfo, _ snapshot: ClusterSnapshot, _ fleet: Fleet, _ metrics: inout MetricsText
    ) {
        let peers = status.peers
        metrics.add(
            "felt_peers", .gauge, "The other nodes, by their state as this node sees it.",
            [
                ("alive", peers.alive), ("suspect", peers.suspect), ("unreachable", peers.unreachable),
                ("left", peers.left),
            ]
            .map { ([("liveness", $0)], "\($1)") })
        let classes = Dictionary(grouping: snapshot.leases, by: \.leaseClass.rawValue).sorted { $0.key < $1.key }
        metrics.add(
            "felt_leases", .gauge, "The claims on subnets by class.",
            classes.prefix(16).map { ([("class", $0.key)], "\($0.value.count)") })
        metrics.add(
            "felt_lease_conflicts", .gauge, "Claims that overlap another's.",
            fleet.rows.count { $0.has(.conflict) })
        metrics.add("felt_pool_subnets", .gauge, "Subnets of the network that may be leased.", status.pool.total)
        metrics.add("felt_pool_subnets_used", .gauge, "Subnets that are held.", status.pool.used)
        metrics.add("felt_pool_subnets_free", .gauge, "Subnets that are free.", status.pool.free)
    }

    private static func names(_ names: NamesStatus, _ metrics: inout MetricsText) {
        metrics.add("felt_names", .gauge, "Names of containers in the cluster.", names.total)
        metrics.add("felt_names_own", .gauge, "Names that this node publishes.", names.own)
        metrics.add("felt_names_problems", .gauge, "Reasons for which names are left out.", names.problems.count)
        metrics.add(
            "felt_names_diverted", "Whether queries for names are diverted to dnsmasq.", names.divertedPort != nil)
    }

    private static func dataplane(_ status: StatusInfo, _ metrics: inout MetricsText) {
        let dataplane = status.dataplane
        metrics.add(
            "felt_dataplane_in_sync", "Whether the kernel has what it should have, as far as is known.",
            dataplane.inSync)
        metrics.add(
            "felt_dataplane_desired_entries", .gauge, "Kernel entries that should be there.", dataplane.desired)
        metrics.add(
            "felt_dataplane_failures", .gauge, "Entries that the kernel refuses now.", dataplane.failures.count)
        metrics.add(
            "felt_dataplane_skipped_peers", .gauge, "Peers left out on purpose, as one that is not on-link.",
            dataplane.skipped.count)
        if let seconds = dataplane.lastRepairSeconds {
            metrics.add(
                "felt_dataplane_last_repair_seconds", .gauge, "Seconds since an entry was last put right.", seconds)
        }
        metrics.add(
            "felt_store_writes_total", .counter, "Transactions written to the store since feltd's start.",
            status.store.writes)
        if let usage = status.uplink?.usage {
            metrics.add(
                "felt_uplink_day_bytes", .gauge, "feltd's own bytes beyond the LAN in a day, at the last day's rate.",
                usage.bytesPerDay)
        }
        metrics.add("felt_store_healthy", "Whether the store has no problem.", status.store.problem == nil)
    }

    private static func paths(_ status: StatusInfo, _ snapshot: ClusterSnapshot, _ metrics: inout MetricsText) {
        guard let paths = status.paths else { return }
        metrics.add(
            "felt_paths", .gauge, "Live peers, by the kind of path to their containers.",
            PathInfo.Kind.all.map { ([("kind", $0.rawValue)], "\(paths[$0])") })
        metrics.add("felt_path_faults", .gauge, "Live peers to which no path was found.", paths.faults.count)
        let all = snapshot.members.compactMap { member in member.path.map { (member: member, path: $0) } }
        let peers = (all.filter(\.path.fault) + all.filter { !$0.path.fault }).prefix(maxPeers).map { member, path in
            (labels: [("peer", member.node), ("peer_id", member.nodeID.rawValue)], path: path)
        }
        metrics.add(
            "felt_peer_path_info", .gauge, "The path to a peer, or why there is none.",
            peers.map { labels, path in
                let more = [
                    ("kind", path.kind.rawValue), ("via", path.via ?? ""), ("cause", path.cause?.rawValue ?? ""),
                ]
                return (labels + more, "1")
            })
        metrics.add(
            "felt_peer_path_mtu_bytes", .gauge, "The largest packet of a container that is sent to a peer.",
            peers.compactMap { labels, path in path.mtu.map { (labels, "\($0)") } })
    }

    private static func counters(_ status: StatusInfo, _ metrics: inout MetricsText) {
        for (counter, value) in status.gossip.sorted(by: { $0.key < $1.key }).prefix(maxCounters) {
            guard let name = MetricsText.name(counter) else { continue }
            metrics.add(
                "felt_gossip_\(name)_total", .counter, "Gossip: \(counter.shown), since feltd's start.", value)
        }
    }

    private static func encryption(
        _ status: StatusInfo, _ snapshot: ClusterSnapshot, _ metrics: inout MetricsText
    ) {
        guard let unencrypted = status.dataplane.unencrypted else { return }
        metrics.add(
            "felt_dataplane_unencrypted_subnets", .gauge, "Subnets of peers that are reached without encryption.",
            unencrypted)
        let peers = snapshot.leases.compactMap { lease in lease.wireGuard.map { (lease, $0) } }.prefix(maxPeers)
        func add(
            _ name: String, _ kind: MetricsText.Kind, _ help: String, _ value: (WireGuardPeerInfo) -> String?
        ) {
            metrics.add(
                name, kind, help,
                peers.compactMap { lease, peer in
                    let labels = [
                        ("peer", lease.node), ("peer_id", lease.nodeID.rawValue), ("subnet", lease.subnet.description),
                    ]
                    return value(peer).map { (labels, $0) }
                })
        }
        add("felt_wireguard_handshake_seconds", .gauge, "Seconds since the last handshake with a peer.") {
            $0.handshakeSeconds.map { "\($0)" }
        }
        add("felt_wireguard_received_bytes_total", .counter, "Bytes received from a peer.") { "\($0.receivedBytes)" }
        add("felt_wireguard_sent_bytes_total", .counter, "Bytes sent to a peer.") { "\($0.sentBytes)" }
    }

    private static func roundTrips(_ snapshot: ClusterSnapshot, _ metrics: inout MetricsText) {
        var seen: Set<NodeIdentifier> = []
        let measured = snapshot.members.sorted { $0.nodeID < $1.nodeID }.filter {
            $0.rttMilliseconds?.isFinite == true && seen.insert($0.nodeID).inserted
        }
        metrics.add(
            "felt_peer_round_trip_seconds", .gauge, "Smoothed round trip to a peer.",
            measured.prefix(maxPeers).map { member in
                (
                    [("peer", member.node), ("peer_id", member.nodeID.rawValue)],
                    "\((member.rttMilliseconds ?? 0) / 1_000)"
                )
            })
        metrics.add(
            "felt_peer_round_trips_omitted", .gauge,
            "Measured peers beyond the \(maxPeers) whose round trip is shown.", max(0, measured.count - maxPeers))
    }
}

/// Writes the Prometheus text format, version 0.0.4.
struct MetricsText {
    enum Kind: String {
        case gauge, counter
    }

    private(set) var text = ""
    private var names: Set<String> = []

    /// Adds a family with its HELP and TYPE, unless it has no samples or its name was used before.
    mutating func add(
        _ name: String, _ kind: Kind, _ help: String, _ samples: [(labels: [(String, String)], value: String)]
    ) {
        guard !samples.isEmpty, names.insert(name).inserted else { return }
        text += "# HELP \(name) \(help.escaped(["\\": "\\\\"]))\n# TYPE \(name) \(kind.rawValue)\n"
        for sample in samples {
            text += name
            if !sample.labels.isEmpty {
                let labels = sample.labels.map { "\($0)=\"\($1.shown.escaped(["\\": "\\\\", "\"": "\\\""]))\"" }
                text += "{\(labels.joined(separator: ","))}"
            }
            text += " \(sample.value)\n"
        }
    }

    mutating func add(_ name: String, _ kind: Kind, _ help: String, _ value: some BinaryInteger) {
        add(name, kind, help, [([], "\(value)")])
    }

    mutating func add(_ name: String, _ kind: Kind, _ help: String, _ value: Double) {
        add(name, kind, help, [([], "\(value)")])
    }

    mutating func add(_ name: String, _ help: String, _ value: Bool) {
        add(name, .gauge, help, value ? 1 : 0)
    }

    /// Adds a constant 1 whose labels carry the information.
    mutating func add(_ name: String, _ help: String, info labels: [(String, String)]) {
        add(name, .gauge, help, [(labels, "1")])
    }

    /// Converts a counter's name to Prometheus's style: "bytesSent" to "bytes_sent". Nil if no character is allowed
    /// there.
    static func name(_ camel: String) -> String? {
        var words = [""]
        for character in camel.prefix(64) {
            let isAllowed = character.isASCII && (character.isLetter || character.isNumber)
            let isNewWord = character.isUppercase && words[words.count - 1].last?.isUppercase == false
            if !isAllowed || isNewWord { words.append("") }
            if isAllowed { words[words.count - 1].append(character) }
        }
        let name = words.filter { !$0.isEmpty }.joined(separator: "_").lowercased()
        return name.isEmpty ? nil : name
    }
}
