internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Debian's MariaDB on one machine, and the guide's Compose project with nginx and Redis on another. The containers
    /// mount these programs from the machine.
    @Suite(.serialized, .needs(.runtimes, .applications)) struct ApplicationTests {
        private static let mounts =
            ["/usr:/usr:ro", "/usr/lib:/lib:ro"] + (fileExists("/lib64") ? ["/usr/lib64:/lib64:ro"] : [])

        @Test func `an application reaches its database after a power cut, while the router stays off`() async throws {
            let lab = try Lab(nodes: 2)
            let (office, shop) = (lab.nodes[0], lab.nodes[1])
            let (resolvers, router) = (try Resolvers(in: lab), try lab.startDNS())
            try await lab.startCluster { $0.extra = ["--ip-masq"] }
            var dockers: [ContainerRuntime] = []
            var services: [BackgroundProcess] = []
            for node in lab.nodes {
                let docker = try await ContainerRuntime.docker(on: node, with: resolvers)
                _ = try docker.fitNetwork()
                services += [try node.serveNames(), try docker.watchNames()]
                dockers.append(docker)
            }
            try startDatabase(on: dockers[0])
            let web = try startApplication(on: dockers[1]).container("web")
            try await expectWorking(web, on: dockers[1], sale: 1)

            // The machines keep their fixed addresses. The router gave them their default route and DNS server.
            try router.stop(SIGKILL)
            try lab.fabric.ip("address del 192.168.50.254/24 dev br0")
            for service in services { try service.stop(SIGKILL) }
            for docker in dockers {
                try await docker.reboot()
                let node = docker.machine.node
                try node.namespace.shell("ip route del default; rm -rf \(node.runFolder)/*")
                try docker.machine.setResolver("")
            }
            // The application comes up before its database, and Docker before Felt.
            services = []
            for (node, docker) in [(shop, dockers[1]), (office, dockers[0])] {
                try await docker.start()
                try await node.bringUp()
                services += [try node.serveNames(), try docker.watchNames()]
            }
            try await expectWorking(web, on: dockers[1], sale: 2)
            for docker in dockers {
                let report = try docker.doctor()
                #expect(report.ids.filter { $0.hasPrefix("container-") || $0.hasPrefix("names-") } == [], "\(report)")
            }
            #expect(services.allSatisfy { $0.status == nil })
        }

        private func startDatabase(on docker: ContainerRuntime) throws {
            let data = "\(docker.machine.node.folder)/data"
            try makeFolder(data)
            let setup = """
                CREATE DATABASE IF NOT EXISTS shop;
                CREATE TABLE IF NOT EXISTS shop.sales (id INT PRIMARY KEY);
                CREATE USER IF NOT EXISTS till@'blog-web%.n2.felt.internal';
                GRANT ALL ON shop.* TO till@'blog-web%.n2.felt.internal';

                """
            try writeText(setup, to: "\(data)/setup.sql")
            let options = ["--no-defaults", "--user=root", "--innodb-log-file-size=8M"]
            try Command.mustRun(["mariadb-install-db"] + options + ["--datadir=\(data)/db", "--skip-name-resolve"])
            let run = ["run", "--detach", "--restart=always", "--network=felt", "--dns=192.168.50.254"]
            try docker.mustRun(
                run + ["--name=db"]
                    + (Self.mounts + ["\(data):/data", "/etc/passwd:/etc/passwd:ro"]).map { "--volume=\($0)" }
                    + ["busybox", "/usr/sbin/mariadbd"] + options
                    + [
                        "--datadir=/data/db", "--socket=/tmp/socket", "--init-file=/data/setup.sql",
                        "--host-cache-size=0",
                    ])
            let page = "echo hello >/tmp/index.html; exec busybox httpd -f -p 8080 -h /tmp"
            try docker.mustRun(run + ["--name=api", "busybox", "sh", "-c", page])
        }

        private func startApplication(on docker: ContainerRuntime) throws -> ComposeProject {
            let settings = "\(docker.machine.node.folder)/nginx.conf"
            let location = try DocumentationPage(topic: "guide/names").block(in: "nginx").replacing("shop2", with: "n1")
            let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map { "\($0)_temp_path /tmp/\($0);" }
            try writeText(
                """
                daemon off; user root; pid /tmp/pid; events {}
                http { access_log off; \(temporary.joined(separator: " ")) server { location / { \(location) } } }
                """, to: settings)
            let volumes =
                Self.mounts + ["\(settings):/nginx.conf", "/etc/passwd:/etc/passwd:ro", "/etc/group:/etc/group:ro"]
            let programs = """
                services:
                  web:
                    restart: always
                    command: [/usr/sbin/nginx, -e, stderr, -c, /nginx.conf]
                    volumes: \(volumes)
                  cache:
                    restart: always
                    command: [/usr/bin/redis-server, --protected-mode, "no"]
                    volumes: \(Self.mounts)
                """
            return try ComposeProject("blog", on: docker, ComposeProject.ofGuide, programs)
        }

        /// MariaDB admits the application by the name of its address, so that needs its own address and the reverse
        /// zone.
        private func expectWorking(_ web: String, on docker: ContainerRuntime, sale: Int) async throws {
            func run(_ words: String...) throws -> [String] { try docker.mustRun(["exec", web] + words).lines }
            func ask(_ statement: String) throws -> [String] {
                try run(
                    "mariadb", "--no-defaults", "--connect-timeout=3", "-h", "db.felt.internal", "-u", "till", "-Ne",
                    statement)
            }
            let statement = "INSERT IGNORE INTO shop.sales VALUES (\(sale)); SELECT COUNT(*) FROM shop.sales"
            try await waitUntil("the sale is stored", ask(statement)) { $0 == ["\(sale)"] }
            try await waitUntil("nginx finds the api", run("busybox", "wget", "-qO-", "http://127.0.0.1/")) {
                $0 == ["hello"]
            }
            try await waitUntil("the project's Redis answers", run("redis-cli", "-h", "cache", "ping")) {
                $0 == ["PONG"]
            }

            // A program that binds its own name, and a client that MariaDB has never seen and refuses.
            let name = "queue\(sale)"
            try docker.mustRun(
                ["run", "--detach", "--network=felt", "--dns=192.168.50.254", "--name=\(name)"]
                    + Self.mounts.map { "--volume=\($0)" }
                    + ["busybox", "redis-server", "--protected-mode", "no", "--bind", "\(name).felt.internal"])
            try await waitUntil("it listens", run("redis-cli", "-h", "\(name).felt.internal", "ping")) {
                $0 == ["PONG"]
            }
            let refused = try docker.machine.run([
                "docker", "exec", name, "mariadb", "--no-defaults", "--connect-timeout=3", "-h", "db.felt.internal",
            ])
            #expect(refused.errors.contains("'\(name).n2.felt.internal' is not allowed"), "\(refused)")
        }
    }
}
