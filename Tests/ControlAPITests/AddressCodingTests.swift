import Addressing
import ControlAPI
import Formats
import Testing

@Suite struct AddressCodingTests {
    private func roundTrip<Value: Codable>(_ json: String, as _: Value.Type) throws -> String {
        String(decoding: try JSONLine.encode(JSONLine.decode(Value.self, from: json.utf8)), as: UTF8.self)
    }

    private func member(at address: String) -> String {
        #"{"node":"a","nodeID":"x","address":"\#(address)","liveness":"dozing","incarnation":1,"version":"9","#
            + #""path":{"kind":"laser","fault":false,"testing":false,"tunnel":"quic","side":"between"},"#
            + #""role":"archivist","instance":"A Later Name"}"#
    }

    @Test(arguments: ["192.0.2.1:8473", "[2001:db8::1]:8473", "192.0.2.1:0", "-"])
    func `a member is written as it was read, also with the names of a later release`(address: String) throws {
        #expect(try roundTrip(member(at: address), as: MemberInfo.self) == member(at: address))
    }

    @Test(arguments: ["hq", "hq:8473", "192.0.2.1", "2001:db8::1", "[2001:db8::1]:1", "[fe80::1%eth0]"])
    func `a seed is read back in every form that --join takes`(text: String) throws {
        let seeds = [try HostPort(parsing: text)]
        #expect(try JSONLine.decode([HostPort].self, from: JSONLine.encode(seeds)) == seeds)
    }

    @Test func `text that is no address fails the answer, and the error names its key`() {
        let error = #expect(throws: DecodingError.self) { try roundTrip(member(at: "nowhere"), as: MemberInfo.self) }
        #expect(error.map(JSONLine.explain) == #""address" has a wrong value"#)
    }
}
