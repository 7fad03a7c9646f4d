import Addressing
import ControlAPI
import Documents
import Formats
import Glibc
import LeaseLedger
import LeaseStore
import TestSeed
import TestSupport
import Testing

@testable import leasectl

/// flannel's data in etcd, in every format in which users have it in a file.
@Suite struct FlannelDocumentTests {
    private static let config = #"{"Network":"10.5.0.0/16","Backend":{"Type":"vxlan","VNI":7,"Port":0}}"#
    private static let lease =
        #"{"PublicIP":"192.168.64.3","PublicIPv6":null,"BackendType":"vxlan","BackendData":{"VNI":7,"VtepMAC":"c6:01:02:03:04:05"}}"#
    private static let key = "/coreos.com/network/subnets/10.5.52.0-24"

    private static func base64(_ text: String) -> String { DocumentFile.base64(Array(text.utf8)) }

    static let forms = [
        "\n  /coreos.com/network/config \t\n  \(config) \n\n  \(key) \n  \(lease.lowercased()) \n",
        "/coreos.com/network/config\n\(config)\n\(key)\n\(lease)\n",
        "/other/prefix/config\r\n{\r\n\"network\": \"10.5.0.0/16\",\r\n \"backend\": {\"type\": \"VXLAN\", \"vni\": 7}}\r\n"
            + "/other/prefix/subnets/10.5.52.0-24&fd00:12:13::-56\n\(lease)",
        #"{"/coreos.com/network/config": \#(config), "\#(key)": \#(lease)}"#,
        """
        {"header":{"revision":4},"kvs":[
        {"key":"\(base64("/coreos.com/network/config"))","version":1,"value":"\(base64(config))"},
        {"key":"\(base64(key))","value":"\(base64(lease))"}],"count":2}
        """,
    ]

    @Test(arguments: forms) func `all formats give the same result`(text: String) throws {
        let document = try FlannelDocument(parsing: Array(text.utf8), file: "etcd")
        #expect(document.settings.pool == (try SubnetPool(network: try IPv4Block(parsing: "10.5.0.0/16"))))
        #expect(document.settings.vni == 7 && document.settings.vxlanPort == 8472)
        let lease = try #require(document.leases.first)
        #expect(document.leases.count == 1 && "\(lease.subnet)" == "10.5.52.0/24")
        #expect("\(lease.publicIP)" == "192.168.64.3" && lease.vtepMAC?.description == "c6:01:02:03:04:05")
    }

    @Test func `a written document is read back, without backend data for host-gw`() throws {
        let pool = try SubnetPool(network: try IPv4Block(parsing: "10.5.0.0/16"))
        let settings = NetworkSettings(pool: pool, backend: .hostGateway)
        let info = LeaseInfo(
            subnet: try IPv4Block(parsing: "10.5.52.0/24"), node: "a", nodeID: "x",
            publicIP: .v4(try IPv4Address(parsing: "192.168.64.3")), backend: "host-gw", leaseClass: .confirmed,
            liveness: .alive, isSelf: true, seq: 1, claimEpoch: 1, tenure: 0)
        let entries = FlannelDocument.entries(settings, [info, info])
        let text = entries.map { "\($0.key)\n\($0.value.line)\n" }.joined()
        #expect(
            text.hasSuffix(
                Self.key + "\n" + #"{"PublicIP":"192.168.64.3","PublicIPv6":null,"BackendType":"host-gw"}"# + "\n"))
        let document = try FlannelDocument(parsing: Array(text.utf8), file: "etcd")
        #expect(document.settings == settings && document.leases.map(\.subnet.description) == ["10.5.52.0/24"])
    }

    @Test(arguments: ["vxlan", "host-gw", "wireguard", "alloc"])
    func `every lease of the chosen network is kept, and every other key is named`(backend: String) throws {
        let text = """
            /a/config
            {"Network": "10.5.0.0/16", "Colour": 1, "Backend": {"Type": "\(backend)"}}
            /a/subnets/10.5.1.0-24
            {"PublicIP": "192.0.2.1"}
            /a/subnets/10.5.2.0-24
            {"PublicIP": "192.0.2.2", "BackendType": "udp"}
            /ab/config
            anything
            """
        let document = try FlannelDocument(parsing: Array(text.utf8), file: "f", prefix: "/a/")
        try withStore({ _ in }) { directory, _ in
            let target = { try ImportTarget(database: directory + "/felt.db", document: "f") }
            let plan = try ImportPlan(document, lease: nil, into: target())
            try plan.carryOut(in: target())
            let kept = try target().state.flannelLeases.map { "\($0.subnet)" }
            #expect(kept == ["10.5.1.0/24", "10.5.2.0/24"])
            for key in ["Colour", "/ab/config"] { #expect(plan.leftOut.contains { $0.contains(key) }) }
        }
    }

    struct Bad: Sendable, CustomTestStringConvertible {
        var text: String
        /// The words that the error must contain.
        var words: [String]
        var testDescription: String { words.joined(separator: ", ") }
    }

    static let bad = [
        Bad(text: "", words: ["/coreos.com/network/config"]),
        Bad(text: "/a/config\n{\"Network\":\"10.5.0.0/16\"}", words: ["Backend", "udp"]),
        Bad(text: "/a/config\n\(config)\n/ab/config\n\(config)", words: ["2 networks", "--etcd-prefix /a"]),
        Bad(text: "/a/config\n\(config)\n/a/sub", words: ["/a/sub", "cut off"]),
        Bad(text: #"{"kind": "ConfigMap", "apiVersion": "v1"}"#, words: ["not a dump of etcd", "Kubernetes"]),
        Bad(text: #"{"kvs": [], "more": true}"#, words: ["--limit"]),
        Bad(text: String(repeating: "/k\n", count: 100_001), words: ["100000 keys"]),
        Bad(text: "hello\n", words: ["line 1", "etcdctl"]),
        Bad(text: "/a/config\nnot json\n", words: ["/a/config", "JSON"]),
        Bad(text: "/a/config\n{}\n", words: ["/a/config", "Network"]),
        Bad(text: "/a/config\n{\"Network\":\"10.5.0.0/99\"}\n", words: ["/a/config.Network", "10.5.0.0/99"]),
        Bad(text: "/a/config\n{\"Network\":7}\n", words: ["/a/config.Network", "text"]),
        Bad(text: "/a/config\n{\"Network\":\"10.5.0.0/16\",\"SubnetLen\":31}\n", words: ["SubnetLen", "30"]),
        Bad(
            text: "/a/config\n{\"Network\":\"10.5.0.0/16\",\"SubnetLen\":17,\"Backend\":{\"Type\":\"alloc\"}}\n",
            words: ["17", "/a/config"]),
        Bad(
            text: "/a/config\n{\"Network\":\"10.5.0.0/16\",\"Backend\":{\"Type\":\"udp\"}}\n",
            words: ["/a/config.Backend.Type", "vxlan"]),
        Bad(
            text: "/a/config\n\(config)\n/a/subnets/10.5.52-24\n\(lease)\n",
            words: ["/a/subnets/10.5.52-24", "correct"]),
        Bad(text: "/a/config\n\(config)\n/a/subnets/10.6.52.0-24\n\(lease)\n", words: ["10.6.52.0-24", "/a/config"]),
        Bad(text: "/a/config\n\(config)\n/a/subnets/10.5.52.0-24\n{}\n", words: ["10.5.52.0-24", "PublicIP"]),
        Bad(
            text: "/a/config\n\(config)\n/a/subnets/10.5.52.0-24\n\(lease)\n/a/subnets/10.5.52.0-24\n\(lease)\n",
            words: ["/a/subnets/10.5.52.0-24", "twice"]),
        Bad(
            text: "/a/config\n\(config)\n/a/subnets/10.5.52.0-24\n{\"Publ",
            words: ["10.5.52.0-24", "cut off", "etcdctl"]),
        Bad(text: "/a/config\n\(config)\n/a/subnets/10.5.5", words: ["/a/subnets/10.5.5", "no value", "cut off"]),
        Bad(text: "{\"kvs\":[{\"key\":\"%\"", words: ["cut off", "etcdctl"]),
        Bad(
            text: "/a/config\n\(config)\n/a/subnets/10.5.52.0-24\n{\"PublicIP\":\"999.1.1.1\"}\n",
            words: ["10.5.52.0-24.PublicIP", "999.1.1.1", "correct it"]),
        Bad(text: "{\"kvs\":[{\"key\":\"%\",\"value\":\"\"}]}", words: ["kvs[0].key", "base64"]),
    ]

    @Test(arguments: bad) func `the error for bad input names the file, the key and what to do`(bad: Bad) throws {
        let error = #expect(throws: DocumentError.self) {
            try FlannelDocument(parsing: Array(bad.text.utf8), file: "my-file")
        }
        for word in bad.words + ["my-file"] { #expect(error?.description.contains(word) == true, "\(error as Any)") }
        #expect(error.map { Status.of($0) } == 64)
    }

    @Test func `the error of a failed import says what leasectl can do about it`() throws {
        let file = "/tmp/felt-etcd-\(getpid())"
        defer { unlink(file) }
        func fails(_ status: Int32, _ words: String, _ options: [String]) throws {
            let run = try LeasectlRun(["import", "--format", "flannel-etcd", file] + options)
            #expect(run.status == status && run.errors.contains(words), "\(run)")
            #expect(run.errors.split(separator: "\n").count == 1 && !run.errors.contains("--state-dir"), "\(run)")
        }
        try writeAll("/coreos.com/network/config\n\(Self.config)\n", to: file)
        try withStore({ _ in }) { directory, options in
            try fails(4, "(it has no leases)", options)
            let feltd = try LeaseStore(stateDirectory: directory)
            try fails(5, "is in use by a feltd", options + ["--settings-only"])
            withExtendedLifetime(feltd) {}
        }
        func settled(_ store: LeaseStore) throws {
            let pool = try SubnetPool(network: try IPv4Block(parsing: "10.244.0.0/16"))
            try store.saveSettings(clusterID: 7, NetworkSettings(pool: pool), agreed: true)
        }
        try withStore(settled) { _, options in try fails(5, "--instance", options + ["--settings-only"]) }
    }

    private func writeAll(_ text: String, to path: String) throws {
        let file = try #require(fopen(path, "w"))
        defer { fclose(file) }
        #expect(fputs(text, file) >= 0)
    }

    @Test func `no input crashes the parser`() {
        let seed = testSeed
        var state = seed
        for _ in 0..<2_000 {
            var bytes = Array(Self.forms[Int(state % UInt64(Self.forms.count))].utf8)
            for _ in 0..<3 {
                state = state &* 6_364_136_223_846_793_005 &+ 1_442_695_040_888_963_407
                bytes[Int(state >> 33) % bytes.count] = UInt8(truncatingIfNeeded: state >> 20)
            }
            do {
                _ = try FlannelDocument(parsing: bytes, file: "f")
            } catch {
                #expect(error is DocumentError, "seed \(seed): \(error)")
            }
        }
    }
}
