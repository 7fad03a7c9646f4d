import Addressing
import TestSupport
import Testing

@testable import ControlAPI
@testable import WebView

@Suite struct MachineTableTests {
    /// The table of two machines, where unencrypted packets to the peer leave for 198.51.100.7.
    private func table(_ kind: PathInfo.Kind, cause: PathInfo.Cause? = nil) throws -> String {
        var path = PathInfo(kind, cause: cause, message: cause?.rawValue)
        path.nextHop = try AnyIPAddress(parsing: "198.51.100.7")
        path.encrypted = false
        var snapshot = Sample.snapshot(of: Sample.cluster(size: 2))
        snapshot.leases[1].path = path
        snapshot.members[1].path = path
        return Sample.machineTable(snapshot)
    }

    @Test(arguments: PathInfo.Kind.all)
    func `a machine's row has the address at which it is reached, but no relay's and no guess`(kind: PathInfo.Kind)
        throws
    {
        let table = try table(kind)
        #expect(table.contains("198.51.100.7") == [.lan, .direct].contains(kind))
    }

    @Test func `a machine that is down is not called unencrypted`() throws {
        #expect(try table(.direct).contains(">unencrypted<"))
        #expect(try !table(.missing, cause: .down).contains("unencrypted"))
    }

    @Test func `the containers come before the map`() throws {
        let page = Page.html(Sample.snapshot(size: 2), [:], names: NameView.card(search: "", table: ""))
        let map = try #require(page.firstRange(of: "<h2>Map</h2>"))
        #expect(page[..<map.lowerBound].contains("<h2>Containers</h2>"))
    }
}
