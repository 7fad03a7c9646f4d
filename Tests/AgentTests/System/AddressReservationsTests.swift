import POSIX
import Testing

@testable import Agent

@Suite struct AddressReservationsTests {
    @Test(arguments: [true, false])
    func `the previous folder stays in use only if containers may have used it`(mayHaveContainers: Bool) throws {
        let scratch = try Scratch()
        let previous = "\(scratch.path)/previous"
        try Files.makeDirectories("\(previous)/felt")
        let reservations = AddressReservations(runDirectory: "\(scratch.path)/run")
        try reservations.prepare(replacing: previous, mayHaveContainers: mayHaveContainers)
        // The choice holds until the next boot.
        try reservations.prepare(replacing: previous, mayHaveContainers: !mayHaveContainers)
        #expect(Files.entries(of: reservations.folder) == (mayHaveContainers ? ["felt"] : []))
    }

    /// host-local cannot create its folder through a dangling link.
    @Test(arguments: ["missing", "run/cni"])
    func `no link leads to a folder that does not exist`(previous: String) throws {
        let scratch = try Scratch()
        let reservations = AddressReservations(runDirectory: "\(scratch.path)/run")
        try reservations.prepare(replacing: "\(scratch.path)/\(previous)", mayHaveContainers: true)
        #expect(Files.exists(reservations.folder))
        #expect(Files.target(ofLink: reservations.folder) == nil)
    }
}
