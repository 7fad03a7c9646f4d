internal import Addressing
internal import Glibc
internal import TestNeeds
import Testing

extension Company {
    fileprivate func apply(_ text: String, _ flag: String = "--wait") throws -> Command {
        try hq.leasectl.run("access", "apply", "-", flag, "--timeout", "50s", "-o", "json", input: text)
    }

    /// Writes a file in hq's names.d, as a watcher does.
    fileprivate func name(_ lines: String...) throws {
        let script = #"printf '%s\n' "$0" >"$1/.new" && mv "$1/.new" "$1/test""#
        try hq.namespace.run("sh", "-c", script, lines.joined(separator: "\n"), "\(hq.runFolder)/names.d")
    }

    /// Waits until the first shop's container reaches exactly these of the addresses.
    fileprivate func awaitOpen(_ open: [String], of addresses: [String]) async throws {
        try await waitUntil("only \(open) answer") {
            let answering = try addresses.filter { try pods[1].ping($0, limit: 1).succeeded }
            return answering == open ? nil : "\(answering)"
        }
    }
}

extension Integration {
    @Suite(.serialized) struct AccessFileTests {
        @Test func `packets agree with a file's expectations, and a file that is cut off changes nothing`() async throws
        {
            let company = try await Company()
            try await company.lab.enableRoster()
            let file = """
                group shops = n2 n3
                allow shops n1 tcp/7000,udp/7001
                allow n1 shops any
                expect allow shops n1 udp/7001
                expect allow n1 shops any
                expect deny shops shops any

                """
            #expect(try company.apply(String(file.dropLast())).status == .exited(64))
            #expect(try company.apply(file + "expect deny shops n1 udp\n", "--force").status == .exited(5))
            #expect(try company.apply(file).output.contains(#""changed": true"#))
            try await company.expectShopsApart()
            let export = try company.shop.leasectl.must("access", "export").output
            #expect(try company.apply(export).output.contains(#""changed": false"#))
        }

        @Test(arguments: [[], ["--ipv6"]])
        func `a rule follows its container, and closes what has lost the name`(flags: [String]) async throws {
            var company = try await Company(flags: flags)
            let (hq, first) = (company.hq, company.pods[0])
            let second = try hq.addPod()
            company.boxes.append(try await company.lab.mailbox(in: second.namespace))
            let (one, other) = (
                [first.address, first.ipv6].compactMap(\.self), [second.address, second.ipv6].compactMap(\.self)
            )
            let all = one + other
            func lines(_ addresses: [String], _ name: String, mark: String = "") -> String {
                addresses.map { "\(mark)\($0) \(name)" }.joined(separator: "\n")
            }
            try await company.lab.enableRoster()
            #expect(try company.apply("group shops = n2 n3\nallow shops db.n1 udp/7001,icmp\n").succeeded)
            try await company.awaitOpen([], of: all)

            try company.name(lines(one, "db"), lines(other, "web"))
            try await company.awaitOpen(one, of: all)
            let sender = company.pods[1].namespace
            try await company.expect(
                [company.letter(1, 0)], closed: [sender.letter("web", to: second.address), company.letter(0, 1)])
            #expect(try !company.pods[1].call(first).succeeded)
            #expect(try company.shop.leasectl.must("trace", "db.n1").output.contains("allow shops db.n1"))
            #expect(try company.shop.leasectl.must("trace", "web.n1").output.contains("denied"))

            try company.name(lines(one, "web"), lines(other, "db"))
            try await company.awaitOpen(other, of: all)
            try company.name(lines(one, "db", mark: "#unhealthy "))
            try await company.awaitOpen(one, of: all)
            #expect(try !company.shop.leasectl.must("names").output.contains("db"))
            try await hq.restart()
            try await company.awaitOpen(one, of: all)
            // A watcher leaves its lock's file behind when it ends.
            try hq.namespace.run("touch", "\(hq.runFolder)/names.d/.test.lock")
            try await company.awaitOpen([], of: all)
        }

        @Test func `expect, trace and packets agree on each name of a container, and on an ended watcher`() async throws
        {
            let company = try await Company()
            let (shop, blog, web) = (
                company.pods[0].address, try company.hq.addPod().address, try company.hq.addPod().address
            )
            try company.name("\(shop) shop-pg pg", "\(blog) blog-pg pg", "\(web) web")
            try await company.lab.enableRoster()
            let file = "group shops = n2 n3\nallow shops pg.n1 icmp\n"
            #expect(try company.apply(file).succeeded)
            try await company.awaitOpen([shop, blog], of: [shop, blog, web])
            for (name, isOpen) in [("shop-pg", true), ("blog-pg", true), ("web", false)] {
                #expect(try company.apply(file + "expect allow shops \(name).n1 icmp\n").succeeded == isOpen)
                #expect(try company.apply(file + "expect deny shops \(name).n1 any\n").succeeded == !isOpen)
                #expect(try company.shop.leasectl.must("trace", "\(name).n1").output.contains("denied") == !isOpen)
            }

            try company.hq.namespace.run("touch", "\(company.hq.runFolder)/names.d/.test.lock")
            try await company.awaitOpen([], of: [shop, blog])
            try await waitUntil("trace names the watcher") {
                let output = try company.shop.leasectl.must("trace", "blog-pg.n1").output
                return output.contains("felt-names does not run") ? nil : output
            }
        }

        @Test func `neither a narrower rule nor a restart interrupts what stays allowed`() async throws {
            let company = try await Company()
            let (db, web) = (company.pods[0], try company.hq.addPod())
            try company.name("\(db.address) db", "\(web.address) web")
            try await company.lab.enableRoster()
            #expect(try company.apply("group shops = n2 n3\nallow shops n1 icmp\n").succeeded)
            let stream = try company.lab.stream(from: company.pods[1], to: db, interval: "0.005")
            try await stream.flow()
            #expect(try company.apply("group shops = n2 n3\nallow shops db.n1 icmp\n").succeeded)
            try await company.awaitOpen([db.address], of: [db.address, web.address])
            try await company.hq.restart()
            try await company.awaitOpen([db.address], of: [db.address, web.address])
            try await stream.finishWithoutLoss()
        }
    }
}
