internal import Addressing
internal import ControlAPI
internal import Glibc
internal import StateFiles
internal import TestNeeds
import Testing

extension Integration {
    /// Real runtimes on one machine. Their containers' names are checked on a second one.
    @Suite(.serialized, .needs(.runtimes), .repeated(by: .newestRuntimes)) struct NameWatcherTests {
        @Test(arguments: ContainerRuntime.Kind.chosen)
        func `a container has its names while it runs, and resolves those of other machines`(
            kind: ContainerRuntime.Kind
        ) async throws {
            let lab = try Lab(nodes: 2)
            let (node, peer, resolvers) = (lab.nodes[0], lab.nodes[1], try Resolvers(in: lab))
            let runtime = try await ContainerRuntime(kind, on: node)
            try runtime.machine.mustRun(["sh", "-c", "printf '\(Lab.resolvConf)' >/etc/resolv.conf"])
            try await lab.startCluster()
            try await runtime.start()
            try runtime.install()
            _ = try runtime.fitNetwork()
            let servers = [try lab.startDNS(), try node.serveNames(), try runtime.watchNames()]
            let (db, folder) = (try peer.publish("db"), "\(lab.folder)/resolvers")
            try runtime.startContainer("web", options: kind == .lxd ? [] : ["--volume", "\(folder):\(folder)"])
            if kind == .lxd {
                // LXD's own file server may not be there for a container that has just started.
                let push = ["file", "push", "--create-dirs"] + resolvers.programs + ["web\(folder)/"]
                try await waitUntil("LXD has taken the files", Result { try runtime.mustRun(push) }) {
                    (try? $0.get()) != nil
                }
                // As DHCP tells it to.
                try runtime.mustRun([
                    "exec", "web", "--", "sh", "-c", "echo nameserver \(node.subnetEnv().gateway) >/etc/resolv.conf",
                ])
            }
            func expectResolving() async throws {
                let address = try await runtime.address(of: "web")
                try await waitUntil("web is \(address)", peer.names()) {
                    $0.filter { $0.name == "web" }.map(\.address.description) == [address]
                }
                try await resolvers.expect("db.felt.internal", [db]) { try runtime.mustRun(["exec", "web"] + $0) }
            }
            try await expectResolving()
            try await resolvers.expect("example.test", [Lab.outsideAddress]) {
                try runtime.mustRun(["exec", "web"] + $0)
            }

            if kind != .lxd {
                let compose = ["project=shop", "service=front\n#end"].map { "--label=com.docker.compose.\($0)" }
                try runtime.startContainer(
                    "My.App", options: ["--network-alias", "api", "--label=felt.shared=true"] + compose)
                try await peer.expectNames("db", "web", "my-app", "api", "shop-front--end")
                #expect(try peer.names().filter { $0.shared == nil }.map(\.name) == ["db", "web"])
                #expect(try peer.leasectl.must("names", "My.App").output.contains("my-app"))
                try runtime.mustRun(["rename", "My.App", "app"])
                try await peer.expectNames("db", "web", "app", "api", "shop-front--end")
                try runtime.mustRun(["network", "disconnect", "felt", "app"])
                try await peer.expectNames("db", "web")
                try runtime.mustRun(["kill", "app"])
            }
            if kind == .lxd {
                // Each snapshot repeats the configuration. Together they exceed what one answer may hold.
                let program = otherProgram("incus") == nil ? "lxc" : "incus"
                let script = """
                    head -c 1000000 /dev/zero | tr '\\0' x | \(program) config set web user.notes -
                    \(program) config set web user.felt.shared true
                    for i in 1 2 3 4; do \(program) \(program == "lxc" ? "snapshot" : "snapshot create") web; done
                    test $(\(program) query '/1.0/instances?recursion=2' | wc -c) -gt \(8 << 20)
                    """
                try runtime.machine.mustRun(["sh", "-euc", script])
                try runtime.startContainer("till")
                try await peer.expectNames("db", "web", "till")
                #expect(try peer.names().filter { $0.shared == true }.map(\.name) == ["web"])
                try runtime.mustRun(["stop", "--force", "till"])
            }
            if kind == .podman {
                try runtime.mustRun([
                    "pod", "create", "--name=till", "--network=felt", "--infra-image=busybox",
                    "--infra-command=/bin/sleep 3600",
                ])
                try runtime.mustRun(["run", "--detach", "--pod=till", "--name=scanner", "busybox", "sleep", "3600"])
                try await peer.expectNames("db", "web", "till", "scanner")
                try runtime.mustRun(["pod", "kill", "till"])
            }
            if kind == .docker {
                let old = try node.subnetEnv().gateway
                try node.leasectl.must("move", "--force", "--wait", "--timeout", "60")
                try await waitUntil("subnet.env follows", node.subnetEnv().gateway) { $0 != old }
                _ = try runtime.fitNetwork()
                try await expectResolving()
            }
            try runtime.mustRun(kind == .lxd ? ["stop", "--force", "web"] : ["kill", "web"])
            try await peer.expectNames("db")
            if kind == .docker {
                try runtime.stop()
                try await runtime.start()
                try runtime.restartContainer("web")
                try await expectResolving()
                try runtime.stop()
                try await peer.expectNames("db")
            }
            #expect(servers.allSatisfy { $0.status == nil })
        }

        @Test func `one health check of podman removes a labelled name and its subdomains, and one restores them`()
            async throws
        {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let podman = try await ContainerRuntime(.podman, on: node)
            try await lab.startCluster()
            try podman.install()
            _ = try podman.fitNetwork()
            let labels = ["--label=felt.health=true", "--label=felt.subdomains=true"]
            let check = ["--health-cmd=test ! -e /tmp/ill", "--health-interval=disable", "--health-retries=1"]
            try podman.startContainer("web", options: labels + check)
            let watcher = try podman.watchNames()
            try await node.expectNames("web")
            for (command, expected) in [(": >/tmp/ill", []), ("busybox rm /tmp/ill", ["*.web.n1.felt.internal"])] {
                // A listing is repeated at once, and then after 30 s.
                try await Task.sleep(for: .seconds(1))
                try podman.mustRun(["exec", "web", "sh", "-c", command])
                // It fails if the check does.
                _ = try? podman.mustRun(["healthcheck", "run", "web"])
                try await waitUntil("the names follow", within: .seconds(20)) {
                    difference("names", expected: expected, observed: try node.names().map { $0.wildcard ?? $0.name })
                }
            }
            try podman.mustRun(["kill", "web"])
            #expect(watcher.status == nil)
        }

        @Test func `a container that restarts loses its former address before the runtime reports anything`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            let program = try BackgroundProcess(["sleep", "600"], log: "\(lab.folder)/program")
            let network = #"{"felt": {"IPAddress": "\#(try node.subnetEnv().subnet.base.advanced(by: 9))"}}"#
            let container = """
                [{"Id": "1", "Name": "db", "State": {"Running": true, "Pid": \(program.pid)}, \
                "NetworkSettings": {"Networks": \(network)}}]
                """
            // It has no events, so the next listing is due after 30 s.
            let podman = """
                #!/bin/sh
                [ $1 = events ] && exec sleep 600
                [ -e /proc/\(program.pid) ] && echo '\(container)' || echo []
                """
            try makeFolder("\(lab.folder)/bin")
            try writeText(podman, to: "\(lab.folder)/bin/podman", mode: 0o755)
            let watcher = try BackgroundProcess(
                node.namespace.inside(
                    ["env", "PATH=\(lab.folder)/bin:/usr/bin"] + node.leasectl.base + ["names", "watch", "podman"]),
                log: "\(lab.folder)/watcher")
            try await node.expectNames("db")
            // The first listing is repeated at once.
            try await Task.sleep(for: .seconds(2))
            try program.stop(SIGKILL)
            try node.namespace.ip("link add new0 type veth peer name new1")
            try await waitUntil("the name is gone", within: .seconds(20)) { try node.names().isEmpty ? nil : "db" }
            try watcher.stop()
        }

        @Test func `a watcher vouches only for its own listing, and drops an ended container while its runtime hangs`()
            async throws
        {
            let lab = try await Lab.cluster(nodes: 1)
            let node = lab.nodes[0]
            let files = NameFiles(runDirectory: node.runFolder)
            let program = try BackgroundProcess(["sleep", "600"], log: "\(lab.folder)/program")
            let network = #"{"felt": {"IPAddress": "\#(try node.subnetEnv().subnet.base.advanced(by: 9))"}}"#
            let hang = "\(lab.folder)/hang"
            let podman = """
                #!/bin/sh
                [ $1 = events ] && exit 1
                while [ -e \(hang) ]; do touch \(hang).seen; sleep 0.1; done
                echo '[{"Id": "1", "Name": "db", "State": {"Running": true, "Pid": \(program.pid)}, \
                "NetworkSettings": {"Networks": \(network)}}]'
                """
            try makeFolder("\(lab.folder)/bin")
            try writeText(podman, to: "\(lab.folder)/bin/podman", mode: 0o755)
            func hangListing() async throws {
                unlink(hang + ".seen")
                try await waitUntil("a listing hangs") { fileExists(hang + ".seen") ? nil : "a listing" }
            }
            try writeText("", to: hang)
            let watcher = try BackgroundProcess(
                node.namespace.inside(
                    ["env", "PATH=\(lab.folder)/bin:/usr/bin"] + node.leasectl.base + ["names", "watch", "podman"]),
                log: "\(lab.folder)/watcher")
            try await hangListing()
            #expect(files.isAbandoned(source: "podman"))

            unlink(hang)
            try await node.expectNames("db")
            #expect(!files.isAbandoned(source: "podman"))
            try writeText("", to: hang)
            try await hangListing()
            try program.stop(SIGKILL)
            try await waitUntil("the name is gone", within: .seconds(8)) { try node.names().isEmpty ? nil : "db" }
            unlink(hang)
            try watcher.stop()
            #expect(files.isAbandoned(source: "podman"))
        }

        @Test func `CNI's results count while their namespace exists, and doctor finds a dead watcher`() async throws {
            let lab = try Lab(nodes: 1)
            let node = lab.nodes[0]
            let machine = try await Machine(node)
            try await node.bringUp()
            let watch = ["leasectl", "names", "watch", "cni"]
            let watcher = try machine.start(watch, log: node.logFile)
            let folder = "\(node.folder)/var-lib/cni/results"
            try makeFolder(folder)
            for (group, namespace) in [("before-the-boot", "/run/netns/gone"), ("db", "/proc/1/ns/net")] {
                let result = """
                    {"kind":"cniCacheV1","netns":"\(namespace)","result":{"ips":[{"address":"\(try node.subnetEnv().gateway)/24"}]},
                     "cniArgs":[["NOMAD_JOB_ID","shop"],["NOMAD_GROUP_NAME","\(group)"]]}
                    """
                try writeText(result, to: "\(folder)/felt-\(group)-eth0")
            }
            try await node.expectNames("shop-db")
            #expect(try node.names().map(\.shared) == [true])
            #expect(try machine.run(watch).status == .exited(5))
            unlink("\(folder)/felt-db-eth0")
            try await node.expectNames()
            for space in ["default", "shop"] {
                let result = """
                    {"netns":"/proc/1/ns/net","result":{"ips":[{"address":"\(try node.subnetEnv().gateway)/24"}]},
                     "cniArgs":[["K8S_POD_NAMESPACE","\(space)"],["K8S_POD_NAME","web"]]}
                    """
                try writeText(result, to: "\(folder)/felt-\(space)-eth0")
            }
            try await node.expectNames("shop-web", "web")
            #expect(try node.names().map(\.shared) == [nil, nil])
            #expect(try node.doctor().finding("names-watcher-down") == nil && watcher.status == nil)
            try machine.end()
            try await waitUntil("doctor reports it", node.doctor()) {
                $0.finding("names-watcher-down")?.subject == "cni"
            }
            unlink("\(folder)/felt-shop-eth0")
            let published = try readText("\(node.runFolder)/names.d/cni")
            unlink("\(node.runFolder)/names.d/cni")
            #expect(try node.doctor().finding("names-watcher-down") == nil)
            try writeText(published, to: "\(node.runFolder)/names.d/cni", mode: 0o644)
            try await lab.administrator.fix("names-watcher-down", of: "cni")
            try await node.expectNames("web")
        }
    }
}
