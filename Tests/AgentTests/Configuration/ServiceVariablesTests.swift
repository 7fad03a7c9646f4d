import LeaseLedger
import POSIX
import Testing

@testable import Agent
@testable import Settings

@Suite struct ServiceVariablesTests {
    private func variables(_ text: String) throws -> ServiceVariables {
        let scratch = try Scratch()
        try Files.write(Array(text.utf8), to: "\(scratch.path)/feltd")
        return withExtendedLifetime(scratch) { ServiceVariables(path: "\(scratch.path)/feltd") }
    }

    @Test func `a setting without its prefix is reported, and another program's variable is not`() throws {
        #expect(
            try variables("TZ=UTC\nip_masq=true").objections.map(\.problem)
                == ["sets ip_masq, which is not a setting of feltd; write FELTD_IP_MASQ"])
    }

    @Test(arguments: ["FELTD_IP_MASK=true", "FELTD_IP_MASQ=maybe", "FELTD_MTU=large", "FELTD_ALLOW_FROM=nobody"])
    func `a variable with which feltd would not start is named with its file`(line: String) throws {
        let found = try variables("FELTD_BACKEND=auto\nFELTD_KEY_FILE=/not/yet\n\(line)").unusable
        #expect(found.count == 1)
        #expect(found.first?.input.hasPrefix(line.prefix { $0 != "=" } + " in /") == true)
    }

    @Test(arguments: ["FELD_JOIN", "FETLD_JOIN", "FELTDJOIN", "fletd_join", "OVERLAY_JOIN"])
    func `a misspelt prefix is reported, in the file and in the unit`(name: String) throws {
        let file = try variables("\(name)=192.168.50.9")
        #expect(file.objections.map { $0.problem.hasSuffix("write FELTD_JOIN") } == [true])
        #expect(file.objections(toUnit: [name: "a"]).isEmpty)
        #expect(try variables("").objections(toUnit: [name: "a"]).map(\.input) == ["\(name) in the service's unit"])
    }

    @Test func `what systemd and other programs put into the environment is not reported`() throws {
        let names = [
            "LOGNAME", "HOSTNAME", "SWIFT_LOG_LEVEL", "FELT_WEB_INSTANCE", "FELT_ENVIRONMENT_FILE", "FELTD_MTU",
        ]
        #expect(try variables("").objections(toUnit: Dictionary(uniqueKeysWithValues: names.map { ($0, "a") })).isEmpty)
    }

    @Test(arguments: ["FELTD_BACKEND=host-gw", "FELTD_VNI=7", "FELTD_NET_CONF=/not/here", "FELTD_JOIN=file:/not/here"])
    func `a member would not start again against its cluster, or without a file`(line: String) throws {
        let cluster = try NetworkSettingsRequest().resolved()
        let found = try variables("FELTD_BACKEND=auto\nFELTD_NETWORK=10.244.0.0/16\n\(line)").unusable(in: cluster)
        #expect(found.map { $0.input.hasPrefix(line.prefix { $0 != "=" } + " in /") } == [true])
    }

    @Test func `with a new join, a setting need not fit the previous cluster`() throws {
        let file = try variables("FELTD_JOIN=192.168.50.9\nFELTD_BACKEND=host-gw")
        #expect(file.unusable(in: try NetworkSettingsRequest().resolved()).isEmpty)
    }

    @Test func `only a variable that exists is suggested`() throws {
        #expect(try variables("FELT_MTU=1400").objections.first?.problem.hasSuffix("write FELTD_MTU") == true)
        #expect(try variables("FELT_WEB_LISTEN=:1").objections.first?.problem.contains("FELTD_WEB") == false)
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
