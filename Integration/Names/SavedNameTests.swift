internal import ControlAPI
internal import Glibc
internal import Problems
import Testing

extension Integration {
    /// What clients reach after a boot, with the names from before it.
    @Suite(.serialized) struct SavedNameTests {
        /// A router without NAT lies between them.
        private func twoSites() async throws -> (lab: Lab, shop: Node, hq: Node) {
            let lab = try Lab(nodes: 2)
            let (shop, hq) = (lab.nodes[0], lab.nodes[1])
            try lab.moveBehindRouter(shop)
            lab.configure { $0.join = [hq.address] }
            try await [hq, shop].bringUp()
            return (lab, shop, hq)
        }

        @Test func `other machines' names survive a boot without an uplink, and a damaged file is ignored`()
            async throws
        {
            let (lab, shop, hq) = try await twoSites()
            let db = try hq.publish("db")
            try shop.publish("till")
            let services = try await NamedServices(in: lab)
            let file = "\(shop.stateFolder)/names"
            try await waitUntil("the names are stored") { fileExists(file) ? nil : "the file" }
            try lab.fabric.set("net/ipv4/ip_forward", to: "0")
            try await services.rebootClient()
            // The first answer must not be "no such name": a container would stay dead after it.
            #expect(try services.firstAnswer(for: "db.n2") == [db])
            #expect(try services.reached("db.n2") == ["unreachable"])
            try await services.expect("till", reaches: "unknown")

            try await services.rebootClient { try Command.mustRun(["truncate", "--size=-1", file]) }
            try await services.expect("db.n2", reaches: "unknown")
            try lab.fabric.set("net/ipv4/ip_forward", to: "1")
            try await services.expect("db.n2", reaches: "n2")
        }

        @Test(arguments: [false, true], [false, true])
        func `a client that keeps a saved address reaches its container, or none`(hasMoved: Bool, isForwarded: Bool)
            async throws
        {
            let (lab, shop, hq) = try await twoSites()
            let kept = try hq.publish("blog")
            let services = try await NamedServices(in: lab)
            try await services.expect("blog.n2", reaches: "n2")
            try await services.rebootClient(after: SIGTERM) {
                try lab.fabric.set("net/ipv4/ip_forward", to: "0")
                guard hasMoved else { return }
                try hq.publish("admin")
                try hq.publish("blog", host: 3)
            }
            try shop.publish("nginx")
            if isForwarded {
                #expect(try services.firstAnswer(for: "blog.n2") == [kept])
            } else {
                try await services.expect("blog.n2", reaches: "unreachable")
            }
            try await waitUntil("the block is listed", shop.leasectl.run("names").errors) {
                $0.contains("\(kept), the saved address of blog, is blocked for \(isForwarded ? "all" : "nginx")")
            }
            try lab.fabric.set("net/ipv4/ip_forward", to: "1")
            guard hasMoved else {
                try await waitUntil("the address is confirmed", services.reached(host: kept)) { $0 == ["n2"] }
                #expect(!fileExists("\(shop.runFolder)/saved-answers"))
                return
            }
            try await waitUntil("the client is named", shop.leasectl.run("names")) { run in
                let reached = try services.reached(host: kept)
                #expect(reached == ["unreachable"])
                return (run.output + run.errors).contains("\(isForwarded ? "a program" : "nginx") got \(kept) for blog")
            }
            try await shop.expectProblems([.names], on: shop)
            try await shop.restart()
            try await services.expectListed("admin", on: "n2")
            #expect(try services.reached(host: kept) == ["unreachable"], "after feltd's restart")
            #expect(try hq.pods[0].ping(shop.pods[0].address).succeeded, "from that address")
            #expect(try !shop.doctor().findings.contains { $0.id.hasPrefix("forward-") })
            #expect(try services.reached(host: kept) == ["unreachable"], "after doctor's query for admin")
            if isForwarded {
                try await services.expect("admin.n2", reaches: "n2")
                #expect(
                    try !shop.namespace.attempt(["ping", "-c1", "-W1", kept]).succeeded, "after a container's query")
                #expect(try services.firstAnswer(for: "admin.n2") == [kept])
                try await waitUntil("the block ends", shop.namespace.attempt(["ping", "-c1", "-W1", kept])) {
                    $0.succeeded
                }
            } else {
                #expect(try shop.addPod().ping(kept).succeeded, "from another container")
                #expect(try services.firstAnswer(for: "admin.n2") == [kept])
                #expect(try services.reached(host: kept) == ["unreachable"], "after another client's query")
                try await services.expect("admin.n2", reaches: "n2")
            }
            try await shop.expectProblems([], on: shop)
        }

        @Test func `a boot while the other site's feltd is stopped cuts off no client that calls by address`()
            async throws
        {
            let (lab, _, hq) = try await twoSites()
            let blog = try hq.publish("blog")
            let services = try await NamedServices(in: lab)
            try await services.expect("blog.n2", reaches: "n2")
            try await services.rebootClient(after: SIGTERM) { try hq.stop(SIGTERM) }
            #expect(try services.firstAnswer(for: "blog.n2") == ["unknown"])
            try await waitUntil("blog is reached", services.reached(host: blog)) { $0 == ["n2"] }
            try await hq.bringUp()
            try await services.expect("blog.n2", reaches: "n2")
        }

        @Test func `a router that rejects all packets is no uplink`() async throws {
            let (lab, _, hq) = try await twoSites()
            let blog = try hq.publish("blog")
            let services = try await NamedServices(in: lab)
            try await services.expect("blog.n2", reaches: "n2")
            try await services.rebootClient(after: SIGTERM) {
                try lab.fabric.shell(
                    "nft 'table ip down { chain out { type filter hook forward priority 0; reject; }; }'")
            }
            #expect(try services.firstAnswer(for: "blog.n2") == [blog])
        }

        @Test func `after a power cut in one LAN, the first machine to boot gives no client an old address`()
            async throws
        {
            let services = try await NamedServices(in: Lab.cluster(nodes: 2))
            let server = services.lab.nodes[1]
            try server.publish("db")
            try await services.expect("db.n2", reaches: "n2")
            try await services.rebootClient(after: SIGTERM) {
                #expect(fileExists("\(services.client.stateFolder)/names"))
                try server.stop(SIGKILL)
            }
            #expect(try services.firstAnswer(for: "db.n2") == ["unknown"])
            try await server.bringUp()
            try await services.expect("db.n2", reaches: "n2")
        }
    }
}
