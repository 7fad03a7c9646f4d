internal import TestNeeds
import Testing

extension Integration {
    /// What the units take for granted. `make test-deb` runs them under systemd.
    @Suite(.serialized) struct ServiceTests {
        @Test func `without a member or a network, feltd counts as started, and gets its subnet later`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (member, unanswered, offline) = (lab.nodes[0], lab.nodes[1], lab.nodes[2])
            try await member.bringUp()
            for node in [unanswered, offline] {
                node.options.keyFile = nil
                node.options.network = nil
                node.options.backend = nil
                node.options.join = try member.leasectl.must("token").lines
            }
            try member.stop()
            try offline.namespace.ip("link set eth0 down")
            var managers: [BackgroundProcess] = []
            for node in [unanswered, offline] {
                let socket = "\(node.folder)/notify"
                managers.append(
                    try BackgroundProcess(["socat", "-u", "UNIX-RECV:\(socket)", "-"], log: "\(node.folder)/told"))
                try await waitUntil("the service manager listens", fileExists(socket)) { $0 }
                node.options.environment["NOTIFY_SOCKET"] = socket
                node.options.environment["WATCHDOG_USEC"] = "30000000"
                try node.start()
            }
            for (node, manager) in zip([unanswered, offline], managers) {
                try await waitUntil("READY=1 has come", manager.log) { $0.contains("READY=1") }
                #expect(manager.log.contains("STATUS=not ready yet"))
                #expect(!fileExists(node.subnetFile))
                #expect(try node.leasectl.run("status").status != .exited(0))
            }
            try await waitUntil("signs of life follow", managers[1].log) { $0.contains("READY=1WATCHDOG=1") }

            try await member.bringUp()
            try offline.namespace.ip("link set eth0 up", "route add default via 192.168.50.254")
            for (node, manager) in zip([unanswered, offline], managers) {
                try await waitUntil("the status names the subnet", manager.log) { $0.contains("STATUS=holds 10.") }
                #expect(fileExists(node.subnetFile))
            }
        }

        /// Holds the thread that receives datagrams for as long as the file in HANG exists.
        private static let hang = """
            #define _GNU_SOURCE
            #include <dlfcn.h>
            #include <fcntl.h>
            #include <stdlib.h>
            #include <sys/socket.h>
            #include <unistd.h>

            int recvmmsg(int socket, struct mmsghdr *messages, unsigned count, int flags, struct timespec *limit) {
                while (access(getenv("HANG"), F_OK) == 0) {
                    close(creat(getenv("HANGS"), 0600));
                    usleep(10000);
                }
                return ((typeof(recvmmsg) *)dlsym(RTLD_NEXT, "recvmmsg"))(socket, messages, count, flags, limit);
            }
            """

        @Test(.needs(.noSanitizer)) func `signs of life stop while the event loop hangs`() async throws {
            let lab = try Lab(nodes: 2)
            let (node, folder) = (lab.nodes[0], lab.nodes[0].folder)
            try writeText(Self.hang, to: "\(folder)/hang.c")
            try Command.mustRun(["gcc", "-shared", "-fPIC", "-o", "\(folder)/hang.so", "\(folder)/hang.c"])
            let manager = try BackgroundProcess(
                ["socat", "-u", "UNIX-RECV:\(folder)/notify", "-"], log: "\(folder)/told")
            try await waitUntil("the service manager listens", fileExists("\(folder)/notify")) { $0 }
            node.options.environment = [
                "NOTIFY_SOCKET": "\(folder)/notify", "WATCHDOG_USEC": "200000", "LD_PRELOAD": "\(folder)/hang.so",
                "HANG": "\(folder)/hang", "HANGS": "\(folder)/hangs",
            ]
            lab.configure { $0.join = [node.address] }
            try await lab.nodes.bringUp()
            var signs: Int { manager.log.ranges(of: "WATCHDOG=1").count }
            try writeText("", to: "\(folder)/hang")
            try await waitUntil("the loop hangs", fileExists("\(folder)/hangs")) { $0 }
            try await Task.sleep(for: .seconds(1))
            let before = signs
            try await Task.sleep(for: .seconds(2))
            #expect(signs == before)
            try Command.mustRun(["rm", "\(folder)/hang"])
            try await waitUntil("signs of life return", signs) { $0 > before }
        }

        @Test func `all units that the boot waits for have limits, which add up to 30 seconds at most`() throws {
            var limits: [String: Int] = [:]
            for (name, unit) in try SystemdUnit.services() {
                #expect(!(unit["Wants"] + unit["After"]).joined().contains("network-online"), "\(name)")
                #expect(!(unit["Wants"] + unit["Requires"]).joined().contains("felt-wait"), "\(name)")
                // `leasectl alert` limits its own start, as test-alert.sh shows.
                guard unit["Type"] != [], name != "felt-alert.service" else { continue }
                let seconds = try #require(Int(unit["TimeoutStartSec"].joined()), "\(name)")
                limits[name] = seconds
            }
            let guardLimit = try #require(limits["felt-guard.service"])
            let daemonLimit = try #require(limits["feltd.service"])
            #expect(guardLimit + daemonLimit <= 30)
            // Only the owner's units pull this one in.
            #expect(try SystemdUnit("felt-wait@.service")["WantedBy"] == [])
            limits["felt-wait@.service"] = nil
            #expect(limits.values.allSatisfy { $0 <= 30 })
        }

        @Test(arguments: ["feltd.service", "feltd@.conf"])
        func `feltd is told the file from which systemd takes its variables`(name: String) throws {
            let unit = try SystemdUnit(name)
            let path = try #require(unit["EnvironmentFile"].last).trimmingPrefix("-")
            #expect(unit["Environment"].contains("FELT_ENVIRONMENT_FILE=\(path)"))
        }

        @Test func `no unit needs a path that some machines lack`() throws {
            let everywhere: Set<Substring> = ["/", "/usr/lib", "/usr/bin/felt-web", "/proc/sys/net/ipv4/conf"]
            for (name, unit) in try SystemdUnit.services() {
                let settings = ["ExecPaths", "NoExecPaths", "ReadWritePaths", "ReadOnlyPaths", "InaccessiblePaths"]
                let paths = settings.map { unit[$0].joined(separator: " ") }.joined(separator: " ").split(
                    separator: " ")
                #expect(Set(paths.filter { !$0.hasPrefix("-") }).subtracting(everywhere) == [], "\(name)")
            }
        }

        @Test func `felt-web starts no thread for each processor`() async throws {
            let lab = try Lab(nodes: 1)
            try writeText("0-63\n", to: "\(lab.folder)/online")
            let script = "mount --bind \(lab.folder)/online /sys/devices/system/cpu/online && exec \"$0\" --socket none"
            let namespace = lab.nodes[0].namespace
            let web = try BackgroundProcess(
                namespace.inside(["sh", "-c", script, Binaries.path("felt-web")]), log: "\(lab.folder)/web")
            try await waitUntil("felt-web serves", web.log) { $0.contains("serving") }
            let names = folderNames("/proc/\(web.pid)/task").map { try? readText("/proc/\(web.pid)/task/\($0)/comm") }
            #expect(names.count { $0?.hasPrefix("NIO") == true } == 1, "\(names)")
        }

        @Test func `saved rules that nft refuses keep no other network's from loading`() throws {
            let node = try Lab(nodes: 1).nodes[0]
            for (name, rules) in [("a", "table ip a {}"), ("b", "nonsense"), ("c", "table ip c {}")] {
                try makeFolder("\(node.folder)/saved-\(name)")
                try writeText(rules + "\n", to: "\(node.folder)/saved-\(name)/boot.nft")
            }
            let boot = try #require(SystemdUnit("felt-guard.service")["ExecStart"].first)
            let result = try node.namespace.attempt(
                ["sh", "-c", boot.replacing("/var/lib/felt", with: "\(node.folder)/saved")])
            #expect(result.status == .exited(1))
            #expect(result.errors.contains("nft has not loaded \(node.folder)/saved-b/boot.nft"))
            let tables = try node.namespace.run("nft", "list", "tables").output.split(separator: "\n")
            #expect(tables.sorted() == ["table ip a", "table ip c"])
        }
    }
}
