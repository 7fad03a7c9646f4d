import TestNeeds
import Testing

extension Integration {
    @Suite(.serialized, .needs(.runtimes)) struct WalkThroughTests {
        @Test func `the walk-through connects four machines of one LAN, also after their disks have died`()
            async throws
        {
            try await WalkThrough(Lab(nodes: 4)).run()
        }
    }
}

@Suite(.serialized, .timeLimit(.minutes(30)), LabScope(), .needs(.wireGuard, .runtimes))
struct WireGuardWalkThroughTests {
    @Test func `the walk-through connects an office and two shops behind NAT, also after their disks have died`()
        async throws
    {
        let lab = try Lab(nodes: 4)
        try lab.putBehindNAT(lab.nodes[1], .filtering)
        try lab.putBehindNAT(lab.nodes[2], .filtering)
        try lab.putBehindNAT(lab.nodes[3], .symmetric)
        try await WalkThrough(lab).run()
    }
}

/// Pastes the commands of Documentation/guide/walk-through.md into a VPS, hq and two shops, and judges by TCP connections
/// between their containers.
final class WalkThrough {
    /// The page's runnable blocks, by label.
    enum Step: String, CaseIterable {
        case found = "chain found"
        case admin = "chain admin"
        case join = "chain join"
        case network = "chain network"
        case database = "chain database"
        case query = "chain query"
        case site = "chain site"
        case proxy = "chain proxy"
        case rules = "chain rules"
        case connections = "chain connections"
        case alert = "chain alert"
        case backup = "chain backup"
        case replace = "chain replace"
        case restore = "chain restore"
    }

    /// A container that answers on port 7000.
    private struct Witness {
        let network: [String]
        let address: String
        let server: BackgroundProcess

        func reaches(_ other: Witness) throws -> Bool {
            let call = ["socat", "-u", "-T", "20", "TCP:\(other.address):7000,connect-timeout=3", "-"]
            return try Command.run(network + call).lines == [address]
        }
    }

    private let lab: Lab
    private let visitor: NetworkNamespace
    private static let timeout = Duration.seconds(180)
    private var image: String { "\(lab.folder)/postgres.tar" }
    /// The latest join command that a step has printed.
    private var joinCommand = ""

    init(_ lab: Lab) throws {
        self.lab = lab
        visitor = try lab.addHost("visitor")
    }

    func run() async throws {
        try makeImage()
        let vps = try await installVPS(on: lab.nodes[0])
        var hq = try await install("hq", on: lab.nodes[1])
        let shop1 = try await install("shop1", on: lab.nodes[2])
        var shop2 = try await install("shop2", on: lab.nodes[3])
        try paste([.found, .network], on: vps)
        try paste([.admin, .network, .database, .site], on: hq)
        try paste([.proxy], on: vps)
        for shop in [shop1, shop2] { try paste([.join, .network], on: shop) }
        var db = try await witness("db", on: hq)
        let till1 = try await startTill(on: shop1)
        var till2 = try await startTill(on: shop2)
        let proxy = try await witness("caddy", on: vps)
        try await waitReaching([(till1, db), (till1, till2), (till2, till1), (proxy, db)])

        try paste([.rules], on: hq)
        try await expectRules(db: db, shops: [(shop1, till1), (shop2, till2)])
        try await waitForWebsite(at: vps)
        #expect(try !proxy.reaches(db))
        let seen = try paste([.connections], on: hq)
        #expect(seen.contains(/db\.hq +tcp\/5432 +open/))
        #expect(seen.contains(/till\.shop2 +db\.hq +tcp\/7000 +denied/))
        #expect(seen.contains("  allow shop2 db.hq tcp/7000"))
        #expect(try shop2.paste("leasectl connections").output.contains(/db\.hq +tcp\/7000 +unanswered/))
        #expect(try !hq.paste("leasectl list").output.contains("10.99."))
        // A rule that names the machine must outlive it.
        try hq.paste("echo allow hq till.shop2 tcp/7000 >>access.felt; leasectl access apply access.felt")
        // As `systemctl enable` does.
        let links = ["felt-alert", "felt-web"].map { "/etc/systemd/system/multi-user.target.wants/\($0).service" }
        for link in links {
            try hq.paste("mkdir -p $(dirname \(link)); ln -s /lib/systemd/system/$(basename \(link)) \(link)")
        }
        try startInbox(on: hq)
        try paste([.alert], on: hq)
        try await waitForMessage("Felt: test from hq", on: hq)
        try paste([.backup], on: hq)
        try await waitUntil("feltd is back", hq.node.leasectl.status().peers.alive) { $0 == 3 }

        let formerTill = till2.address
        try shop2.loseDisk()
        try await waitForMessage("Felt: shop2 does not answer", on: hq)
        try paste([.replace], on: hq)
        try hq.paste("leasectl access apply access.felt | grep already")
        #expect(joinCommand.contains("--name shop2"))
        shop2 = try await install("shop2", on: shop2.node)
        try paste([.join, .network], on: shop2)
        till2 = try await startTill(on: shop2)
        #expect(till2.address == formerTill)
        try hq.paste("leasectl access apply access.felt | grep already")
        try await expectRules(db: db, shops: [(shop1, till1), (shop2, till2)])

        // The backup is older than shop2's replacement, and lacks the present key.
        let formerAddress = db.address
        try hq.loseDisk()
        hq = try await install("hq", on: hq.node)
        try paste([.restore, .network, .database, .site], on: hq)
        db = try await witness("db", on: hq)
        #expect(db.address == formerAddress)
        for link in links { try hq.paste("test -L \(link)") }
        try await expectRules(db: db, shops: [(shop1, till1), (shop2, till2)])
        try await waitForWebsite(at: vps)
        try hq.paste("grep -q FELT_ALERT_RUN /etc/felt/alert.env")
        // hq is still the admin.
        try hq.paste("leasectl allow shops shops")
        try await waitReaching([(till1, till2)])
    }

    /// Shops reach the database by name and nothing else, and hq reaches the shops.
    private func expectRules(db: Witness, shops: [(machine: InstalledMachine, till: Witness)]) async throws {
        try await waitReaching(shops.map { (db, $0.till) })
        for (shop, other) in zip(shops, shops.reversed()) {
            try await waitUntil("\(shop.machine.node.name) reaches the database", within: Self.timeout) {
                try paste([.query], on: shop.machine)
                return nil
            }
            #expect(try !shop.till.reaches(db))
            #expect(try !shop.till.reaches(other.till))
        }
    }

    private func waitForWebsite(at vps: InstalledMachine) async throws {
        let request = ["curl", "-sS", "-m", "10", "--noproxy", "*", "http://\(vps.node.address)/os-release"]
        try await waitUntil("a visitor gets hq's page", within: Self.timeout) {
            let answer = try Command.run(visitor.inside(request))
            return answer.output.contains("ID=") ? nil : answer.report
        }
    }

    /// Stands in for ntfy, and keeps the requests in the file `inbox`.
    private func startInbox(on machine: InstalledMachine) throws {
        try machine.paste(
            """
            printf 'HTTP/1.0 204 No Content\\r\\n\\r\\n' >answer
            setsid socat TCP-LISTEN:8080,bind=127.0.0.1,fork 'SYSTEM:cat answer; cat >>inbox' </dev/null >/dev/null 2>&1 &
            until socat -u /dev/null TCP:127.0.0.1:8080; do kill -0 $!; sleep 0.1; done
            """)
    }

    private func waitForMessage(_ text: String, on machine: InstalledMachine) async throws {
        try await waitUntil("the message arrives", within: Self.timeout) {
            let inbox = try machine.paste("cat inbox").output
            return inbox.contains(text) ? nil : inbox
        }
    }

    private func waitReaching(_ pairs: [(Witness, Witness)]) async throws {
        for (caller, target) in pairs {
            try await waitUntil("\(caller.address) reaches \(target.address)", within: Self.timeout) {
                try caller.reaches(target) ? nil : "an answer"
            }
        }
    }

    /// - Returns: the last block's output.
    @discardableResult private func paste(_ steps: [Step], on machine: InstalledMachine) throws -> String {
        var output = ""
        for block in try steps.flatMap({ try DocumentationBlock.labelled($0.rawValue) }) {
            let text = block.text.replacing(/echo felt\d-A.… \| feltd up --join -/, with: joinCommand)
                .replacing("https://ntfy.sh", with: "http://127.0.0.1:8080")
            output = try machine.paste(text).output
            if let printed = output.split(separator: "\n").last(where: { $0.contains(/echo felt\d-/) }) {
                joinCommand = String(printed.replacing("sudo ", with: ""))
            }
        }
        return output
    }

    // MARK: Machines and containers

    /// Makes a stand-in for PostgreSQL's image: a web server on its port, and a `pg_isready -h HOST` that asks it.
    private func makeImage() throws {
        let root = "\(lab.folder)/postgres"
        try RootFolder.make(root)
        let client = "#!/bin/sh\nexec busybox timeout 20 busybox wget -qO- http://$2:5432/os-release\n"
        try writeText(client, to: "\(root)/bin/pg_isready", mode: 0o755)
        try RootFolder.archive(root, to: image)
    }

    private func install(_ name: String, on node: Node) async throws -> InstalledMachine {
        let machine = try await InstalledMachine(name, on: node, home: lab.folder)
        for (name, port) in [("postgres", 5_432)] + (name == "hq" ? [("nginx", 80)] : []) {
            try machine.docker.mustRun([
                "import", "--change", "CMD busybox httpd -f -p \(port) -h /usr/lib", image, name,
            ])
        }
        return machine
    }

    /// Its `caddy` passes port 80 on to the target of --to. `RecipeTests` run the real one.
    private func installVPS(on node: Node) async throws -> InstalledMachine {
        let vps = try await InstalledMachine("vps", on: node, home: lab.folder)
        let caddy = "#!/bin/sh\nexec socat TCP-LISTEN:80,fork TCP:$5\n"
        try vps.importImage("caddy", with: ["socat"], files: ["bin/caddy": caddy], running: "caddy")
        return vps
    }

    private func startTill(on shop: InstalledMachine) async throws -> Witness {
        try shop.paste("docker run --detach --network felt --name till postgres")
        return try await witness("till", on: shop)
    }

    private func witness(_ container: String, on machine: InstalledMachine) async throws -> Witness {
        Witness(
            network: try machine.docker.inside(container), address: try await machine.docker.address(of: container),
            server: try machine.docker.answerCallers(of: container))
    }
}
