import Addressing
import Testing

@testable import NameService
@testable import leasectl

@Suite struct NameRelayTests {
    private let start = ContinuousClock.now
    private let address: [UInt8] = [0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 10, 244, 1, 2]

    /// - Parameter options: the data of the OPT record. Nil for none.
    private func message(
        _ name: String = "db.felt.internal", code: UInt8 = 0, record: [UInt8] = [], options: [UInt8]? = nil
    ) throws -> DNSMessage {
        var bytes: [UInt8] = [0, 7, 1, code, 0, 1, 0, record.isEmpty ? 0 : 1, 0, 0, 0, options == nil ? 0 : 1]
        for label in name.split(separator: ".") { bytes += [UInt8(label.utf8.count)] + label.utf8 }
        bytes += [0, 0, 1, 0, 1] + record
        if let options { bytes += [0, 0, 41, 4, 208, 0, 0, 0, 0, 0, UInt8(options.count)] + options }
        return try #require(DNSMessage(bytes))
    }

    private func cookie(length: UInt8) -> [UInt8] { [0, 10, 0, length] + Array(0..<length) }

    private func answer(to query: DNSMessage, code: UInt8) throws -> DNSMessage {
        var answer = try message(code: code)
        answer.id = query.id
        return answer
    }

    @Test(arguments: [0, 8, 15, 16, 24, 40, 41] as [UInt8])
    func `a cookie is returned only if it has a server's part`(length: UInt8) throws {
        let padding: [UInt8] = [0, 12, 0, 2, 0, 0]
        var answer = try message(record: address, options: [])
        answer.echoCookie(of: try message(options: padding + cookie(length: length)))
        let expected = try message(record: address, options: (16...40).contains(length) ? cookie(length: length) : [])
        #expect(answer.bytes == expected.bytes)
    }

    @Test func `feltd learns an answer's addresses, and no name that would break its line`() throws {
        let answer = try message("DB.hq.felt.internal", record: address, options: cookie(length: 24))
        #expect(answer.questionName == "db.hq.felt.internal")
        #expect(answer.addresses.map(\.description) == ["10.244.1.2"])
        for name in ["a b.felt.internal", "a\nb.felt.internal"] {
            #expect(try message(name, code: 3).unansweredName == nil)
        }
    }

    @Test func `an answer loses its IPv6 addresses, and nothing else`() throws {
        let ipv6: [UInt8] = [0xC0, 12, 0, 28, 0, 1, 0, 0, 0, 1, 0, 16, 0xFD] + [UInt8](repeating: 0, count: 15)
        for kept in [[], address] {
            var bytes = try message(record: ipv6 + kept + ipv6, options: cookie(length: 24)).bytes
            bytes[7] = kept.isEmpty ? 2 : 3
            var answer = try #require(DNSMessage(bytes))
            #expect(answer.hasIPv6Addresses)
            answer.removeIPv6Addresses()
            #expect(answer.bytes == (try message(record: kept, options: cookie(length: 24)).bytes))
        }
    }

    @Test func `a damaged query changes an answer only by a cookie`() throws {
        let query = try message(options: cookie(length: 24)).bytes
        let original = try message(record: address, options: [])
        var variants = query.indices.map { Array(query.prefix($0)) }
        for place in query.indices {
            for byte in UInt8.min...UInt8.max {
                variants.append(query)
                variants[variants.count - 1][place] = byte
            }
        }
        for damaged in variants.compactMap(DNSMessage.init) {
            var answer = original
            answer.echoCookie(of: damaged)
            #expect(answer.bytes.starts(with: original.bytes.dropLast(2)))
            #expect(answer.bytes.count <= original.bytes.count + 44)
            #expect(!damaged.isReverseLookup)
        }
    }

    @Test(arguments: ["a", "Grafana", "a.b.c", "*", "wildcard", String(repeating: "x.", count: 57) + "yy"])
    func `dnsmasq is asked for the wildcard, and the client gets its own name back`(subdomain: String) throws {
        let (name, wildcard) = ("\(subdomain).Proxy.home.felt.INTERNAL", "wildcard.Proxy.home.felt.INTERNAL")
        var queries = OpenQueries<String>()
        let asked = queries.add(try message(name, options: []), from: "client", at: start)
        #expect(asked.bytes.dropFirst(2) == (try message(wildcard, options: []).bytes.dropFirst(2)))
        var answer = try message(wildcard, record: address, options: [])
        answer.id = asked.id
        let resolved = queries.resolve(answer, at: start)
        #expect(resolved?.answer.bytes == (try message(name, record: address, options: []).bytes))
    }

    @Test(arguments: [
        "felt.internal", "a.proxy.felt.internal", "2.1.244.10.in-addr.arpa",
        String(repeating: "x.", count: 59) + "proxy.home.felt.internal",
    ])
    func `other queries reach dnsmasq unchanged`(name: String) throws {
        let query = try message(name)
        #expect(query.forDnsmasq.bytes == query.bytes)
    }

    @Test func `clients that use the same ID get their own answers, once`() throws {
        var queries = OpenQueries<String>()
        let first = queries.add(try message(), from: "first", at: start)
        let second = queries.add(try message(), from: "second", at: start)
        for (query, client) in [(second, "second"), (first, "first")] {
            let resolved = queries.resolve(try answer(to: query, code: 3), at: start)
            #expect(resolved?.client == client)
            #expect(resolved?.answer.id == 7)
            let repeated = queries.resolve(try answer(to: query, code: 3), at: start)
            #expect(repeated?.client == nil)
        }
    }

    @Test func `while a container starts, an unknown name is asked again for three seconds`() throws {
        var queries = OpenQueries<String>()
        queries.containerStarts(at: start)
        var (now, query) = (start, queries.add(try message(), from: "client", at: start))
        while queries.resolve(try answer(to: query, code: 3), at: now) == nil {
            let early = queries.retry(at: now)
            #expect(early.isEmpty)
            now = try #require(queries.nextRetry)
            let due = queries.retry(at: now)
            query = try #require(due.first)
        }
        #expect(now - start == .seconds(3))

        let reverse = queries.add(try message("2.1.244.10.IN-ADDR.ARPA"), from: "client", at: now)
        let resolved = queries.resolve(try answer(to: reverse, code: 3), at: now)
        #expect(resolved?.client == "client")
    }

    @Test func `a flood of queries takes bounded memory`() throws {
        var queries = OpenQueries<Int>()
        queries.containerStarts(at: start)
        let query = try message()
        let asked = (0..<5_000).map { queries.add(query, from: $0, at: start) }
        let refused = try asked.compactMap { queries.resolve(try answer(to: $0, code: 3), at: start) }
        let held = queries.retry(at: start + .seconds(1))
        #expect(held.count == 64)
        #expect(refused.count == 1_024 - 64)
    }
}
