import Addressing
import ControlAPI
import Dataplane
import LeaseLedger
import LeaseStore
import Simulation
import Testing

@testable import Agent
@testable import Node

@Suite struct GuestOperationsTests {
    private let cluster: OperatedCluster

    init() throws { cluster = try OperatedCluster(["hq", "shop1"]) }

    private func addDevice(_ name: String, at target: String = "192.168.1.50") throws -> DeviceChange {
        try cluster.run { try GuestOperations(view: $0).add(DeviceRequest(name: name, target: target)) }
    }

    @Test func `a device keeps its address when it is added again or changed`() throws {
        let changes = try [addDevice("printer"), addDevice("printer"), addDevice("printer", at: "192.168.1.51")]
        #expect(changes.map(\.change.state) == [.added, .unchanged, .changed])
        #expect(Set(changes.map(\.device.address)).count == 1)
        #expect(changes.map { $0.change.reserved != nil } == [true, false, false])
    }

    @Test func `a guest takes neither a machine's name nor a container's address`() throws {
        #expect(throws: ControlError.self) { try addDevice("Shop1") }
        let first = try #require(try addDevice("printer").device.address)
        cluster.guests = Guests()
        cluster.takenAddresses = [first]
        #expect(try addDevice("printer").device.address != first)
    }

    @Test(arguments: [true, false])
    func `a client pins the subnet, unless it is a dry run`(dryRun: Bool) throws {
        var request = ClientRequest(name: "laptop", publicKey: ClientKey.text(ofPublic: Array(1...32)))
        request.dryRun = dryRun
        try cluster.run { [request] in try GuestOperations(view: $0).add(request) }
        cluster.wait()
        #expect(cluster.guests.clients.isEmpty == dryRun)
        #expect((cluster.simulation.nodes[0].claim?.claimClass == .pinned) == !dryRun)
    }

    @Test func `a suspended guest is resumed once, and a removed one is gone`() throws {
        _ = try addDevice("printer")
        cluster.guests.suspended = ["printer"]
        let choice = GuestChoice(name: "Printer", dryRun: nil)
        #expect(try cluster.run { try GuestOperations(view: $0).resume(choice) }.state == .resumed)
        #expect(try cluster.run { try GuestOperations(view: $0).resume(choice) }.state == .unchanged)
        #expect(try cluster.refusal { try GuestOperations(view: $0).removeClient(choice) }.code == .notFound)
        try cluster.run { try GuestOperations(view: $0).removeDevice(choice) }
        #expect(cluster.guests.isEmpty)
    }
}
