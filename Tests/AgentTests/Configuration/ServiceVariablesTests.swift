import POSIX
import Testing

@testable import Agent

@Suite struct ServiceVariablesTests {
    private func variables(_ text: String) throws -> ServiceVariables {
        let scratch = try Scratch()
        try Files.write(Array(text.utf8), to: "\(scratch.path)/feltd")
        return withExtendedLifetime(scratch) { ServiceVariables(path: "\(scratch.path)/feltd") }
    }

    @Test func `a setting without its prefix is reported, and another program's variable is not`() throws {
        #expect(
            try variables("TZ=UTC\nip_masq=true").objections.map(\.problem)
                == ["sets ip_masq, which is no setting of feltd; write FELTD_IP_MASQ"])
    }

    @Test func `a list in two lines is reported, and a value that replaces another is not`() throws {
        let objections = try variables("FELTD_JOIN=a\nFELTD_JOIN=b\nFELTD_NAME=a\nFELTD_NAME=b").objections
        #expect(objections.count == 1)
        #expect(objections.first?.input.hasPrefix("line 1 of ") == true)
    }

    @Test func `only a value that the service gets overrides a flag`() throws {
        let file = try variables("export FELTD_VNI=2\nFELTD_JOIN=\nFELTD_BACKEND=auto")
        #expect(file[.vni] == nil)
        #expect(file[.join] == nil)
        #expect(file[.backend] == "auto")
    }
}
