internal import Addressing
internal import Agent
internal import Glibc
internal import Keys
internal import TestNeeds
import TestSupport
import Testing

extension Integration {
    /// doctor reports faults of the cluster.
    @Suite(.serialized) struct DoctorClusterTests {
        /// A pool of a /24, with that many subnets between two of its addresses.
        private func pool(_ options: inout DaemonOptions, length: Int, _ first: Int, _ last: Int) {
            options.network = "10.244.0.0/24"
            options.extra = "--subnet-len \(length) --subnet-min 10.244.0.\(first) --subnet-max 10.244.0.\(last)"
                .split(separator: " ").map(String.init)
        }

        /// The nodes that a remedy does not name.
        private func others(in lab: Lab, than fix: String) throws -> PacketCheck {
            .among(try lab.nodes.filter { try !fix.contains($0.leasectl.status().nodeID) })
        }

        @Test func `a member gets room in a full pool through the admin, and no command forgets a machine that is off`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 3) { pool(&$0, length: 26, 64, 192) }
            let (admin, member, spare, administrator) = (lab.nodes[0], lab.nodes[1], lab.nodes[2], lab.administrator)
            try await lab.enableRoster()
            try admin.addPod()
            try await waitUntil("the admin's subnet is in use", member.leasectl.lease(of: admin)?.class) {
                $0 == "used"
            }
            try await administrator.fix("pool-full", isAlone: true, on: member, packets: .among([admin, member])) {
                fix, _ in
                #expect(fix.hasPrefix("ssh \(admin.address) leasectl release "))
            }

            try spare.leasectl.must("reserve", "self", "any", "--wait")
            try await waitUntil("the pool is full again", member.leasectl.status().pool.free) { $0 == 0 }
            try spare.stop(SIGKILL)
            for node in [admin, member] {
                try await waitUntil("n3 is missed", node.leasectl.status().peers.unreachable) { $0 == 1 }
            }
            try await administrator.fix("pool-full", on: member) { fix, _ in
                #expect(try admin.leasectl.list().count == 3)
                #expect(fix.contains("on the admin: "))
                try await administrator.carryOut(fix.commandInComment.replacing("NODE", with: "n3"), on: admin)
            }
        }

        @Test func `a pool that is nine tenths full`() async throws {
            let lab = try Lab(nodes: 9)
            lab.configure { pool(&$0, length: 28, 16, 160) }
            try await lab.nodes.dropLast().bringUp()
            try await waitUntil("eight are known", lab.nodes[0].leasectl.list().count) { $0 == 8 }
            #expect(try lab.nodes[0].doctor().ids.isEmpty)
            try await lab.nodes[8].bringUp()
            try await lab.waitConverged()
            let words = ["9 of 10 subnets are used, 1 free"]
            let packets = try others(in: lab, than: lab.administrator.find("pool-low").fix)
            try await lab.administrator.fix("pool-low", saying: words, isAlone: true, packets: packets)
        }

        @Test func `a node that finds no subnet is not ready`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure { pool(&$0, length: 26, 64, 64) }
            let (owner, node, administrator) = (lab.nodes[0], lab.nodes[1], lab.administrator)
            try await owner.bringUp()
            try node.start()
            try await waitUntil("n2 has joined, and got nothing", node.leasectl.status()) {
                $0.peers.alive == 1 && !$0.ready && $0.lease == nil
            }
            #expect(try owner.doctor().finding("no-subnet") == nil)
            try await administrator.fix("no-subnet", saying: ["a free subnet"], on: node, packets: .among([node])) {
                _, log in
                #expect(log.contains("no subnet is free"))
                // The other node gives its subnet back, because no container uses it.
                try await administrator.carryOut(
                    administrator.find("pool-full", saying: ["1 of 1"], on: node).fix, on: node)
            }
        }

        @Test func `a peer behind a router is skipped by host-gw`() async throws {
            let lab = try Lab(nodes: 2)
            let (near, far) = (lab.nodes[0], lab.nodes[1])
            try lab.fabric.ip("addr add 192.168.51.254/24 dev br0")
            try lab.fabric.set("net/ipv4/ip_forward", to: "1")
            try far.namespace.ip(
                "addr del \(far.address)/24 dev eth0", "addr add 192.168.51.2/24 dev eth0",
                "route replace default via 192.168.51.254 dev eth0")
            lab.configure {
                $0.backend = .hostGateway
                $0.join = [near.address, "192.168.51.2"]
            }
            try await lab.nodes.bringUp()
            try await waitUntil("n1 knows n2's lease", near.leasectl.list().count) { $0 == 2 }
            try await waitUntil("n1 has planned its routes", near.log) { $0.contains("peer-skipped") }
            try await lab.administrator.fix("peer-skipped", of: "n2", saying: ["not on-link"], isAlone: true) {
                fix, _ in
                #expect(fix.contains("one LAN: put both machines into it"))
                try far.namespace.ip(
                    "addr del 192.168.51.2/24 dev eth0", "addr add \(far.address)/24 dev eth0",
                    "route replace default via 192.168.50.254 dev eth0")
            }
        }

        @Test func `no firewall is blamed for a machine's former installation`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let renewed = lab.nodes[1]
            try renewed.stop(SIGKILL)
            try renewed.wipe()
            try await renewed.bringUp()
            for node in lab.nodes {
                try await waitUntil("the former n2 is missed", node.leasectl.status().peers.unreachable) { $0 == 1 }
                #expect(try node.doctor().ids == ["clone-name"])
            }
            try await lab.administrator.fix("clone-name", of: "n2", on: renewed)
        }

        @Test func `a copied machine, and two machines with the same name`() async throws {
            let lab = try Lab(nodes: 3)
            lab.configure()
            // In the lab all nodes share one machine-id. Two get a machine-id of their own, and the third gets the
            // second's.
            for (node, digit) in zip(lab.nodes, ["1", "2", "2"]) {
                let path = "\(lab.folder)/machine-\(node.name)"
                try writeText(String(repeating: digit, count: 32) + "\n", to: path, mode: 0o644)
                node.bindMachineID = path
            }
            let renamed = "\(lab.folder)/renamed"
            try writeText(
                "#!/bin/sh\nfor word; do shift; [ \"$word\" = n3 ] && word=n2; set -- \"$@\" \"$word\"; done\n"
                    + "exec \(try Binaries.path("feltd")) \"$@\"\n", to: renamed, mode: 0o755)
            lab.nodes[2].program = renamed
            try await lab.nodes.bringUp()
            try await waitUntil("the copies are seen", lab.nodes[0].doctor()) {
                $0.ids.contains("clone-name") && $0.ids.contains("clone-fingerprint")
            }
            try lab.administrator.find("clone-fingerprint", saying: ["2 nodes"])
            // While one of the two is off, doctor cannot know whether it will return.
            try lab.nodes[2].stop(SIGKILL)
            try await waitUntil("n3 is missed", lab.nodes[0].leasectl.status().peers.unreachable) { $0 == 1 }
            let remedy = try lab.administrator.find("clone-name", of: "n2").fix
            let members = try await lab.administrator.carryOut(remedy)
            #expect(members.output.contains("unreachable"), "\(members)")
            try await lab.nodes[2].bringUp()
            try await lab.administrator.fix("clone-name", of: "n2")
            try await lab.administrator.fix("clone-fingerprint")
        }
    }

    /// doctor reports faults of the database, of releases, and unknown machines.
    @Suite(.serialized) struct DoctorStoreTests {
        @Test func `a database that is damaged, missing, or written all the time`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let (node, administrator) = (lab.nodes[0], lab.administrator)
            let reserve = try node.leasectl.base.joined(separator: " ") + " reserve self 10.244.$i.0/24"
            let script = "for i in $(seq 200); do \(reserve); done >/dev/null 2>&1"
            let busy = try BackgroundProcess(node.namespace.inside(["sh", "-c", script]), log: "\(lab.folder)/busy")
            try await administrator.fix("store-busy") { _, events in
                #expect(events.contains("moved"))
                try busy.stop(SIGKILL)
            }
            try node.stop()
            let database = "\(node.stateFolder)/felt.db"
            try node.namespace.shell(
                "sqlite3 \(database) 'PRAGMA wal_checkpoint(TRUNCATE)' && "
                    + "head -c 8192 /dev/urandom | dd of=\(database) bs=4096 seek=1 conv=notrunc 2>&1")
            let isReadable = try node.doctor().finding("store-damaged") != nil
            try await administrator.fix(isReadable ? "store-damaged" : "store-unreadable")
            try node.stop()
            // The header counts free pages that do not exist.
            try node.namespace.shell(
                "sqlite3 \(database) 'PRAGMA wal_checkpoint(TRUNCATE)' && "
                    + "printf x | dd of=\(database) bs=1 seek=39 conv=notrunc 2>&1")
            try await administrator.fix("store-damaged")
            try node.namespace.shell("dd if=/dev/urandom of=\(database) bs=100 count=1 conv=notrunc 2>&1")
            try await administrator.fix("store-unreadable", saying: ["not a SQLite database"])
            try node.stop()
            try node.namespace.shell("rm -f \(database)*")
            try await administrator.fix("store-unreadable", saying: ["felt.db"])
        }

        @Test(.needs(.noSanitizer)) func `a disk that refuses writes`() async throws {
            let lab = try Lab(nodes: 2)
            lab.configure()
            let (node, administrator) = (lab.nodes[0], lab.administrator)
            let errors = "\(lab.folder)/error"
            try makeFolder(node.stateFolder)
            node.options.environment = try FaultLibrary(in: lab.folder)
                .environment(["DIR": node.stateFolder, "ERROR": errors])
            try await lab.nodes.bringUp()
            try writeText("\(ENOSPC)\n", to: errors)
            var subnet = 90
            try await waitUntil("a write fails, and doctor says so") {
                subnet = subnet % 99 + 1
                _ = try node.leasectl.run("reserve", "self", "10.244.\(subnet).0/24")
                let report = try node.doctor()
                return report.finding("store") == nil ? "\(report)" : nil
            }
            try await administrator.fix("store") { _, shown in
                #expect(shown.contains("Mounted on"))
                #expect(administrator.calls == ["journalctl --vacuum-size=50M", "apt-get clean"])
                unlink(errors)
            }
        }

        @Test func `nodes of different releases`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let leasectl = lab.nodes[0].leasectl
            func answer(_ method: String) throws -> String {
                try leasectl.must("-o", "json", method).output.replacing("\n", with: "")
            }
            // The daemon's own answer, with the release of one member changed.
            let members = try answer("members")
            let mark = "\"version\": \""
            let start = try #require(members.firstRange(of: mark)).upperBound
            let end = try #require(members[start...].firstIndex(of: "\""))
            let other = members[..<start] + "0.0.1" + members[end...]
            let feltd = try FakeFeltd([
                "status": [#""result":\#(try answer("status"))"#], "list": [#""result":\#(try answer("list"))"#],
                "members": [#""result":\#(other)"#],
                "dataplane": [#""error":{"code":"unavailable","message":"not now"}"#],
            ])
            let asking = Leasectl(socket: feltd.path, database: leasectl.database, space: leasectl.space)
            let report: DoctorReport = try asking.decode(["doctor", "--root", lab.nodes[0].folder])
            let finding = try #require(report.finding("versions-differ"), "\(report)")
            #expect(finding.what.contains("0.0.1 on"))
            try await lab.administrator.carryOut(finding.fix)
            #expect(lab.administrator.calls == ["apt-get install ./felt_*.deb"])
        }

        // MARK: Unknown peers

        @Test func `datagrams under a key that the cluster does not have`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            #expect(try node.doctor().ids.isEmpty)
            let other = "\(lab.folder)/other-key"
            try lab.writeKey(to: other)
            let datagram = DatagramSealer(ring: try KeyFile(path: other).read()).seal([1, 2, 3])
            let flood = try Flood([datagram], in: lab.addHost(), to: node.address, pause: 20_000)
            try await lab.administrator.fix("key-unknown", isAlone: true) { _, log in
                #expect(log.contains("192.168.50.200"))
                await flood.stop()
            }
        }

        @Test func `more members than the network can have`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            var holder = try KeyHolder(in: lab.addHost(), of: lab, to: node)
            let liar = holder.madeUp(0)
            holder.say(liar, as: liar)
            try await waitUntil("n1 has as many as it takes") {
                // Sends again, in case the socket's buffer was full.
                for number in 1..<4_300 { holder.say(holder.madeUp(number), as: liar) }
                let count = try node.leasectl.members().count
                return count >= 4_096 ? nil : "\(count)"
            }
            let finding = try lab.administrator.find("members-full")
            #expect(finding.fix.contains("leasectl node ban"))
            let events = try await lab.administrator.carryOut(finding.fix)
            #expect(!events.output.isEmpty, "\(events)")
        }
    }
}
