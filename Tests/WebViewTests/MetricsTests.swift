import Problems
import TestSupport
import Testing

@testable import ControlAPI
@testable import WebView

@Suite struct MetricsTests {
    private func text(_ snapshot: ClusterSnapshot) -> [String] {
        ClusterMetrics.text(snapshot, streamClients: 2, failedReadings: 7).split(separator: "\n").map(String.init)
    }

    @Test func `while feltd is down, the metrics say only that`() {
        var snapshot = Sample.snapshot(size: 3)
        snapshot.isUp = false
        let lines = text(snapshot)
        #expect(lines.contains("felt_up 0"))
        #expect(!lines.contains { $0.hasPrefix("felt_members") || $0.hasPrefix("felt_ready") })
    }

    @Test func `only a machine whose report was kept has a series for its age`() {
        var snapshot = Sample.snapshot(size: 3)
        snapshot.members[1].reportAgeSeconds = 240
        let series = text(snapshot).filter { $0.hasPrefix("felt_machine_report_age_seconds{") }
        #expect(series.count == 1 && series.allSatisfy { $0.contains(#"peer="shop2""#) && $0.contains("} 240") })
    }

    @Test func `the metrics and the page show the same paths`() {
        var snapshot = Sample.snapshot(size: 3)
        var (relayed, failed) = (PathInfo(.relayed), PathInfo(.missing, cause: .nat, message: "<b> is behind NAT"))
        relayed.via = "<hub>"
        failed.fault = true
        snapshot.members[1].path = relayed
        snapshot.members[2].path = failed
        snapshot.leases[1].path = relayed
        snapshot.leases[2].path = failed
        snapshot.status?.paths = PathSummary([
            .init(node: "a", path: relayed), .init(node: "b", path: failed),
            .init(node: "c", path: PathInfo(.missing, cause: .down)),
        ])
        let lines = text(snapshot)
        #expect(lines.contains("felt_path_faults 1") && lines.contains(#"felt_paths{kind="none"} 1"#))
        #expect(lines.contains { $0.hasSuffix(#"kind="relayed",via="<hub>",cause=""} 1"#) })
        let page = Section.render(snapshot, .pending, [])
        #expect(page[.nodes]?.contains(">via &lt;hub&gt; <") == true)
        #expect(page[.faults]?.contains("shop1 and shop3</b>: &lt;b&gt; is behind NAT") == true)
    }

    @Test func `each machine has its row, and this node its problems and its roster`() {
        var snapshot = Sample.snapshot(of: Sample.cluster(size: 3, blocked: [0, 2]))
        snapshot.status?.dataplane.automatic = true
        snapshot.access?.machines[1].version = 6
        let lines = text(snapshot)
        let shop3 = #"{peer="shop3",peer_id="\#(snapshot.members[2].nodeID)","#
        for line in [
            "felt_machine_info" + shop3 + #"health="broken",liveness="alive",path="none",encrypted="",groups="shops","#
                + #"release="felt 0.1.0",subnet="10.244.195.0/24"} 1"#,
            "felt_machine_problem" + shop3 + #"problem="no-path"} 1"#, #"felt_machines{health="broken"} 2"#,
            #"felt_problem{problem="no-path"} 1"#, "felt_problems 1", "felt_roster_version 7",
            "felt_roster_machines_behind 1", "felt_roster_machines_waiting 1", "felt_roster_invitations_open 1",
        ] {
            #expect(lines.contains(line), "\(line) is not in \(lines)")
        }
        #expect(lines.contains { $0.hasPrefix("felt_node_info") && $0.contains(#"backend="auto""#) })
    }

    @Test func `a problem of names or of guests has its exact code`() {
        var snapshot = Sample.snapshot(size: 1)
        snapshot.status?.codes = [.namesUnanswered, .guestSuspended]
        #expect(
            text(snapshot).filter { $0.hasPrefix("felt_problem{") }.sorted() == [
                #"felt_problem{problem="guest-suspended"} 1"#, #"felt_problem{problem="names-unanswered"} 1"#,
            ])
    }

    @Test func `of too many machines those with a problem keep their series`() {
        var snapshot = Sample.snapshot(size: 3)
        snapshot.members += (0..<300).map { Sample.member($0, roundTrip: nil) }
        snapshot.members.append(Sample.member(300, roundTrip: nil, name: "zurich"))
        snapshot.members[303].liveness = .unreachable
        let lines = text(snapshot)
        #expect(lines.count { $0.hasPrefix("felt_machine_info{") } == 256)
        #expect(lines.contains("felt_machines_omitted 48"))
        #expect(lines.contains { $0.hasPrefix(#"felt_machine_problem{peer="zurich""#) })
    }

    @Test func `each line is a family's heading or a sample of the family above it`() {
        var family = ""
        var seen: Set<String> = []
        for line in text(Sample.snapshot(size: 40)) {
            let words = line.split(separator: " ", maxSplits: 3).map(String.init)
            if line.hasPrefix("# HELP ") {
                family = words[2]
                #expect(seen.insert(family).inserted, "\(family) twice")
                #expect(words.count == 4)
            } else if line.hasPrefix("# TYPE ") {
                #expect(words[2] == family)
                #expect(words[3] == (family.hasSuffix("_total") ? "counter" : "gauge"))
            } else {
                #expect(line.hasPrefix(family + " ") || line.hasPrefix(family + "{"))
                #expect(line.split(separator: " ").last.flatMap { Double($0) } != nil, "\(line)")
            }
        }
    }

    @Test func `all known values are exported`() {
        let lines = text(Sample.snapshot(size: 3))
        for line in [
            "felt_up 1", "felt_ready 1", "felt_lease_held 1", "felt_peers{liveness=\"alive\"} 2",
            "felt_peers{liveness=\"unreachable\"} 0", "felt_pool_subnets_free 252", "felt_dataplane_in_sync 1",
            "felt_dataplane_desired_entries 8", "felt_store_writes_total 17", "felt_gossip_bytes_sent_total 418200",
            "felt_gossip_datagrams_sent_total 5120", "felt_web_stream_clients 2", "felt_web_failed_readings_total 7",
            "felt_lease_info{subnet=\"10.244.1.0/24\",class=\"confirmed\"} 1", "felt_build_info{version=\"0.1.0\"} 1",
            "felt_leases{class=\"confirmed\"} 3", "felt_lease_conflicts 0", "felt_dataplane_failures 0",
            "felt_dataplane_last_repair_seconds 4210.5",
        ] {
            #expect(lines.contains(line), "\(line) is not in \(lines)")
        }
    }

    @Test func `round trips are exported for at most 256 peers, and the others are counted`() {
        var snapshot = Sample.snapshot(size: 3)
        snapshot.members = (0..<300).map { Sample.member($0, roundTrip: Double($0)) }
        // A node that is listed twice is one series.
        snapshot.members.append(Sample.member(7, roundTrip: 9))
        let lines = text(snapshot)
        #expect(lines.count { $0.hasPrefix("felt_peer_round_trip_seconds{") } == 256)
        #expect(lines.contains("felt_peer_round_trips_omitted 44"))
    }

    @Test func `a hostile name cannot escape from its label`() {
        var snapshot = Sample.snapshot(size: 1)
        snapshot.members = [Sample.member(1, roundTrip: 1, name: "a\"} 1\nfelt_up 0\n\\\u{202E}")]
        let lines = text(snapshot)
        #expect(!lines.contains("felt_up 0"))
        #expect(lines.contains { $0.contains(#"peer="a\"} 1\\u{a}felt_up 0\\u{a}\\\\u{202e}",peer_id="#) }, "\(lines)")
    }

    @Test(
        arguments: [
            ("bytesSent", "bytes_sent"), ("x", "x"), ("HTTPRequests", "httprequests"), ("a-b c", "a_b_c"), ("", nil),
            ("é", nil), ("{}", nil), ("2fast", "2fast"), ("_a_", "a"),
        ] as [(String, String?)])
    func `a counter's name is converted to Prometheus's style`(counter: String, name: String?) {
        #expect(MetricsText.name(counter) == name)
    }

    @Test func `of counters that would share a name only one is exported`() {
        var snapshot = Sample.snapshot(size: 1)
        snapshot.status?.gossip = ["a-b": 1, "a_b": 2, "": 3]
        #expect(text(snapshot).count { $0.hasPrefix("felt_gossip_") } == 1)
    }
}
