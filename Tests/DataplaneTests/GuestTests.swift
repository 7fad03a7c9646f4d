import Addressing
import LeaseLedger
import Netlink
import Testing

@testable import Dataplane

extension Guests {
    /// Three guests: a printer with limited services, a device behind a router with --calls, and a client.
    static func sample(in subnet: IPv4Block) throws -> Guests {
        var guests = Guests()
        let printer = DeviceLink(target: try address("192.168.1.50"), interface: "eth0", gateway: nil)
        let plc = DeviceLink(target: try address("192.168.9.7"), interface: "eth1", gateway: try address("192.168.2.1"))
        guests.devices = [
            .init(
                name: "printer", host: 224, link: printer, services: [.tcp(80...80), .udp(161...162), .icmp],
                calls: false),
            .init(name: "plc", host: 225, link: plc, services: [], calls: true),
        ]
        guests.clients = [
            .init(
                name: "phone", host: 226, publicKey: [1], resolver: try address("192.0.2.53"), subnet: subnet,
                machineKey: [])
        ]
        return guests
    }
}

@Suite struct GuestTests {
    private func plan(_ guests: Guests, in subnet: String = "10.244.7.0/24", key: [UInt8] = []) throws -> GuestPlan {
        try #require(GuestPlan(guests, in: try IPv4Block(parsing: subnet), gateway: ClientGateway(publicKey: key)))
    }

    @Test(arguments: [
        ("10.244.7.0/24", "10.244.7.224/27", 30), ("10.244.7.64/26", "10.244.7.120/29", 6),
        ("10.4.0.0/16", "10.4.224.0/19", 256),
    ])
    func `guests take the last eighth of a subnet`(subnet: String, block: String, count: Int) throws {
        let subnet = try IPv4Block(parsing: subnet)
        #expect(subnet.guestBlock?.description == block)
        #expect(subnet.guestAddresses.count == count)
        #expect(!subnet.guestAddresses.contains(subnet.last))
    }

    @Test func `a small subnet has no room for guests`() throws {
        #expect(Guests().freeHost(for: "till", in: try IPv4Block(parsing: "10.244.7.0/27"), besides: []) == nil)
    }

    @Test func `a removed guest's address goes to another name last`() throws {
        let subnet = try block("10.244.7.0/26")
        let link = DeviceLink(target: try address("192.168.1.50"), interface: "eth0", gateway: nil)
        var guests = Guests()
        func add(_ name: String, besides taken: Set<IPv4Address> = []) throws -> UInt32 {
            let host = try #require(guests.freeHost(for: name, in: subnet, besides: taken))
            let device = Guests.Device(name: name, host: host, link: link, services: [], calls: false)
            guests.change(after: 0, random: 0) { $0.devices.append(device) }
            return host
        }
        func remove(_ names: String...) {
            for name in names { guests.change(after: 0, random: 0) { $0.devices.removeAll { $0.name == name } } }
        }
        #expect(try ["a", "b", "c", "d"].map { try add($0) } == [56, 57, 58, 59])
        remove("c", "a", "d", "b")
        #expect(try add("d") == 59)
        #expect(try add("b", besides: [try address("10.244.7.57")]) == 60)
        #expect(try ["e", "f", "g", "h"].map { try add($0) } == [62, 58, 56, 57])
        #expect(guests.vacancies == [])
        #expect(guests.freeHost(for: "a", in: subnet, besides: []) == nil)
    }

    @Test func `a copy from before a removal or a change serves no guest`() throws {
        let backup = try Guests.sample(in: try block("10.244.7.0/24"))
        func changed(_ guests: Guests, after mark: UInt64 = 0, _ body: (inout Guests) -> Void) -> Guests {
            var guests = guests
            guests.change(after: mark, random: 5, body)
            return guests
        }
        func device(_ name: String, host: UInt32) -> Guests.Device {
            Guests.Device(name: name, host: host, link: backup.devices[0].link, services: [.icmp], calls: false)
        }
        let removed = changed(backup) { $0.clients = [] }
        let mark = removed.edition.mark
        #expect(mark > 0 && removed.checked(against: mark) == removed)
        #expect(changed(backup) { $0.devices[0] = device("printer", host: 224) }.edition.mark > 0)
        #expect(changed(backup) { $0.devices.append(device("till", host: 230)) }.edition.mark == 0)

        let restored = try plan(backup.checked(against: mark))
        #expect(restored.devices.isEmpty && restored.clients.isEmpty)
        let resumed = changed(backup, after: mark) { $0.suspended.remove("plc") }
        #expect(try plan(resumed.checked(against: mark)).devices.map(\.name) == ["plc"])
        #expect(resumed.edition.mark > mark)
        let tidied = changed(resumed, after: mark) { $0.clients = [] }
        #expect(tidied.suspended == ["printer"] && tidied.edition.mark > mark)
    }

    @Test func `a guest gets no route before the firewall has its rules`() throws {
        let all = try Guests.sample(in: try block("10.244.7.0/24"))
        var first = all
        first.devices.removeLast()
        first.clients = []
        #expect(try plan(all).guarded(by: nil).devices == [])
        #expect(try plan(all).guarded(by: plan(first)) == plan(first))
        #expect(try plan(first).guarded(by: plan(all)) == plan(first))
        #expect(try plan(all, in: "10.244.8.0/24").guarded(by: plan(all)).devices == [])
    }

    @Test func `devices follow a new subnet or identity, and clients do not`() throws {
        let all = try Guests.sample(in: try block("10.244.7.0/24"))
        for changed in [try plan(all, in: "10.244.8.0/24"), try plan(all, key: [2])] {
            #expect(changed.devices == all.devices)
            #expect(changed.clients == [])
        }
    }
}
