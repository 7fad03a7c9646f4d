import Addressing
import Formats
import Glibc
import LeaseLedger
import Logging
import POSIX
import Testing

@testable import Agent
@testable import Keys
@testable import Settings
@testable import feltd

@Suite struct FeltdConfigurationTests {
    @Test func `without any input the documented defaults apply`() throws {
        let configuration = try configure()
        let settings = try configuration.request.resolved()
        #expect(configuration.request == NetworkSettingsRequest())
        #expect(settings.pool.network.description == "10.244.0.0/16")
        #expect(settings.pool.subnetLength == 24)
        #expect(settings.backend == .vxlan && settings.vni == 1 && settings.vxlanPort == 8472)
        #expect(configuration.bindPort == 8473 && configuration.bindAddress == nil)
        #expect(configuration.stateDirectory == "/var/lib/felt" && configuration.runDirectory == "/run/felt")
        #expect(configuration.subnetFile == "/run/flannel/subnet.env")
        #expect(configuration.joinTimeout == .seconds(3) && configuration.name == "machine")
        #expect(!configuration.insecure && !configuration.masquerades && configuration.cniConfiguration == nil)
    }

    @Test func `an instance has files of its own, unless others are named`() throws {
        let shop = try configure([.instance: ["shop"]])
        #expect(shop.stateDirectory == "/var/lib/felt-shop" && shop.runDirectory == "/run/felt-shop")
        #expect(shop.subnetFile == "/run/flannel-shop/subnet.env")
        let named = try configure([.runDir: ["/r"]], environment: ["FELTD_INSTANCE": "shop", "FELTD_STATE_DIR": "/s"])
        #expect(named.stateDirectory == "/s" && named.runDirectory == "/r" && named.subnetFile == shop.subnetFile)
    }

    @Test func `every setting can be given as a flag`() throws {
        let configuration = try configure([
            .network: ["10.5.0.0/16"], .subnetLen: ["26"], .subnetMin: ["10.5.1.0"], .subnetMax: ["10.5.2.64"],
            .subnet: ["10.5.1.64/26"], .backend: ["Host-GW"], .vni: ["16777215"], .vxlanPort: ["4789"],
            .directRouting: ["true"], .device: ["felt0"], .mtu: ["1400"], .join: ["a,b:99", "fd00::1"],
            .joinTimeout: ["0.5"], .name: ["knot"], .iface: ["eth0,10.0.0.7", "wlan0"], .ifaceRegex: ["^e.{1,2}th"],
            .ifaceCanReach: ["10.0.0.1"], .publicIP: ["203.0.113.9"], .bind: ["10.0.0.7:9000"], .keyFile: ["/k"],
            .stateDir: ["/s"], .runDir: ["/r"], .subnetFile: ["/f"], .ipMasq: ["1"], .cniConf: ["/c"],
            .logLevel: ["DEBUG"], .logFormat: ["json"],
        ])
        let settings = try configuration.request.resolved()
        #expect(settings.pool.subnetLength == 26 && settings.pool.subnetMax.description == "10.5.2.64")
        #expect(settings.backend == .hostGateway && settings.vni == 16_777_215 && settings.directRouting)
        #expect(configuration.pinnedSubnet?.description == "10.5.1.64/26")
        #expect(try configuration.joins == ["a", "b:99", "fd00::1"].map { .host(try HostPort(parsing: $0)) })
        #expect(configuration.joinTimeout == .milliseconds(500))
        #expect(configuration.interfaces == ["eth0", "10.0.0.7", "wlan0"])
        #expect(configuration.interfaceExpressions == ["^e.{1,2}th"], "a comma belongs to the expression")
        #expect(configuration.bindAddress?.description == "10.0.0.7" && configuration.bindPort == 9000)
        #expect(configuration.masquerades && configuration.cniConfiguration == "/c" && configuration.mtu == 1400)
        #expect(configuration.logLevel == .debug && configuration.logFormat == .json)
    }

    @Test func `flag precedes environment precedes config file precedes net-conf precedes default`() throws {
        let scratch = try Scratch()
        let netConf = try scratch.file(
            "net-conf.json",
            #"{"Network": "10.1.0.0/16", "Backend": {"Type": "alloc", "VNI": 11, "Port": 11, "MTU": 1111}}"#)
        let config = try scratch.file(
            "c.json", #"{"net-conf": "\#(netConf)", "vni": 22, "vxlan-port": 22, "mtu": 1222}"#)
        let configuration = try configure(
            [.mtu: ["1444"]], environment: ["FELTD_VXLAN_PORT": "33", "FELTD_MTU": "1333", "PATH": "/bin"],
            config: config)
        #expect(configuration.mtu == 1444)
        #expect(configuration.request.vxlanPort == 33)
        #expect(configuration.request.vni == 22)
        #expect(configuration.request.backend == .alloc)
        #expect(configuration.request.subnetLength == nil, "what nobody names stays unnamed")
    }

    @Test(arguments: Setting.documented.map(\.setting))
    func `each setting has an environment variable`(setting: Setting) throws {
        #expect(setting.environmentName == "FELTD_" + setting.rawValue.uppercased().replacing("-", with: "_"))
        let line = try refusal(environment: [setting.environmentName: "\u{1}"])
        #expect(line.hasPrefix("\(setting.environmentName): "))
    }

    @Test func `an empty variable counts as not set`() throws {
        let configuration = try configure(environment: ["FELTD_VNI": "", "FELTD_IFACE": ""])
        #expect(configuration.request.vni == nil && configuration.interfaces.isEmpty)
    }

    @Test(arguments: [("true", true), ("TRUE", true), ("1", true), ("false", false), ("0", false)])
    func `a switch in the environment may be off`(text: String, isOn: Bool) throws {
        #expect(try configure(environment: ["FELTD_IP_MASQ": text]).masquerades == isOn)
        #expect(try configure(environment: ["FELTD_DIRECT_ROUTING": text]).request.directRouting == isOn)
    }

    @Test
    func `a joiner that names no network may pin any subnet, which is checked once it knows the cluster's network`()
        throws
    {
        let configuration = try configure([.subnet: ["10.9.3.0/24"], .join: ["peer"]])
        let theirs = NetworkSettings(pool: try SubnetPool(network: try IPv4Block(parsing: "10.9.0.0/16")))
        try configuration.checkPinnedSubnet(in: theirs)
        let error = #expect(throws: ConfigurationError.self) {
            try configuration.checkPinnedSubnet(in: configuration.request.resolved())
        }
        #expect(error?.description.contains("10.9.3.0/24 is not a subnet of network 10.244.0.0/16") == true)
    }

    @Test func `a token can come from a file that only its owner can read`() throws {
        let scratch = try Scratch()
        let token = JoinToken(key: ClusterKey(), clusterID: 7, seeds: [])
        let path = try scratch.file("token", "# of the shop\n\(token.text)\n")
        #expect(try configure([.join: ["file:\(path)"]]).joins == [.token(token)])
        for (name, mode, words) in [
            ("token", 0o644, "chmod 600"), ("none", 0o600, "No such file"), ("empty", 0o600, "empty"),
        ] {
            let file = "\(scratch.path)/\(name)"
            if name == "empty" { try scratch.file(name, "\n") }
            chmod(file, mode_t(mode))
            let error = #expect(throws: ConfigurationError.self) { try configure([.join: ["file:\(file)"]]) }
            let line = error?.description ?? ""
            #expect(line.contains(file) && line.contains(words) && !line.contains(token.text), "\(line)")
        }
    }

    @Test func `the whole printed command is understood, and a part of a token never appears in a message`() throws {
        let scratch = try Scratch()
        let token = JoinToken(
            key: ClusterKey(), clusterID: 7,
            seeds: [Endpoint(address: try AnyIPAddress(parsing: "192.0.2.1"), port: 8473)])
        let command = try scratch.file("command", "echo \(token.text) | sudo feltd up --join -\n")
        #expect(try configure([.join: ["file:\(command)"]]).joins == [.token(token)])
        let part = String(token.text.dropFirst(6))
        let file = try scratch.file("part", part)
        for text in ["file:\(file)", part] {
            let line = try refusal([.join: [text]])
            #expect(line.contains("holds no token") && !line.contains(part), "\(line)")
        }
        let mistaken = try refusal([.join: ["file:\(token.text)"]])
        #expect(mistaken.contains("path of a file") && !mistaken.contains(part), "\(mistaken)")
    }

    @Test func `a token is distinguished from a host`() throws {
        let token = JoinToken(key: ClusterKey(), clusterID: 7, seeds: [])
        let host = "felt-gateway-in-the-second-cellar-left.example"
        let configuration = try configure([.join: ["\(token.text),\(host)", "felt1-host"]])
        #expect(configuration.joins.count == 3)
        #expect(configuration.joins.first == .token(token))
        #expect(try configuration.joins[1] == .host(HostPort(parsing: host)))
    }

    @Test func `the service reads the flags of feltd up from its files`() throws {
        let scratch = try Scratch()
        let files = ServiceFiles(directory: "\(scratch.path)/felt")
        #expect(files.presentSettings == nil)
        let token = JoinToken(key: ClusterKey(), clusterID: 7, seeds: [])
        let first: [Setting: [String]] = [
            .join: [token.text, "a:99"], .backend: ["wireguard"], .vni: ["7"], .joinTimeout: ["0.5"], .ipMasq: ["true"],
        ]
        let wanted = try configure(first)
        try files.keep(first, joins: wanted.joins)
        let kept = try #require(files.presentSettings)
        let read = try configure(config: kept)
        #expect(read.request == wanted.request && read.joins == wanted.joins && read.masquerades)
        #expect(read.joinTimeout == .milliseconds(500))
        #expect(!(try String(decoding: Files.read(kept), as: UTF8.self).contains(token.text)))
        try files.keep([.vni: ["8"], .keyFile: ["keys"]], joins: [])
        let changed = try configure(config: kept)
        #expect(changed.request.vni == 8 && changed.joins == wanted.joins, "other settings stay")
        #expect(changed.keyFile?.hasPrefix("/") == true && changed.keyFile?.hasSuffix("/keys") == true)
    }

    @Test func `feltd up stores no key that holds its default`() throws {
        let scratch = try Scratch()
        let files = ServiceFiles(directory: "\(scratch.path)/felt")
        func keys() throws -> [String] { try ConfigurationFile(path: files.settings).members.map(\.key) }
        #expect(try files.keep(["metered": ["true"], .backend: ["auto"]], joins: []))
        #expect(try keys() == ["backend", "metered"])
        #expect(try files.keep(["metered": ["false"], "client-port": ["8471"], "no-names": ["false"]], joins: []))
        #expect(try keys() == ["backend"])
        #expect(try !files.keep(["metered": ["false"], .backend: ["auto"]], joins: []))

        let netConf = "\(scratch.path)/net-conf.json"
        try Files.write(Array(#"{"Network":"10.9.0.0/16","Backend":{"Type":"vxlan","GBP":true}}"#.utf8), to: netConf)
        try files.keep([.netConf: [netConf], "gbp": ["false"]], joins: [])
        #expect(try keys().contains("gbp"), "it overrides another file")
    }

    @Test(arguments: [true, false]) func `only a listed machine does without its invitation`(isListed: Bool) throws {
        let scratch = try Scratch()
        let files = ServiceFiles(directory: "\(scratch.path)/felt")
        var token = JoinToken(key: ClusterKey(), clusterID: 7, seeds: [])
        token.invitation = JoinToken.Invitation(anchor: NodeID(bits: 1), seed: ClusterKey().bytes)
        let flags: [Setting: [String]] = [.join: ["-"]]
        try files.keep(flags, joins: [.token(token)])
        #expect(try !files.keep(flags, joins: [.token(token)]))
        files.eraseInvitation()
        #expect(try files.keep(flags, joins: [.token(token)], standing: isListed ? .listed : .outside) == !isListed)
    }
}
