import Addressing
import Dataplane
import LeaseLedger
import Testing

@testable import Agent
@testable import Node
@testable import Settings

@Suite struct EncryptionPolicyTests {
    private let vxlan: NetworkSettings
    private var encrypted: NetworkSettings { vxlan.encrypted }

    init() throws { vxlan = try NetworkSettingsRequest().resolved() }

    private func policy(
        _ flags: [Setting: [String]] = [:], at address: String = "203.0.113.7", hasWireGuard: Bool = true,
        isNew: Bool = true
    ) throws -> EncryptionPolicy {
        EncryptionPolicy(
            try configure(flags), address: try AnyIPAddress(parsing: address), isNew: isNew, hasWireGuard: hasWireGuard)
    }

    private func offersWireGuard(
        _ policy: EncryptionPolicy, previous: DataplaneOptions? = nil, isBoot: Bool = false, isObstructed: Bool = false
    ) -> Bool {
        policy.consideringVXLAN(previous: previous, isBoot: isBoot) { isObstructed }.options
            .offersWireGuard(in: vxlan, isSupported: policy.hasWireGuard)
    }

    @Test(
        arguments: [[.backend: ["vxlan"]], [.backend: ["auto"]], [.directRouting: ["true"]]] as [[Setting: [String]]])
    func `a named backend gets no default, no WireGuard and no refusal`(flags: [Setting: [String]]) throws {
        #expect(try policy().createsEncryptedCluster)
        #expect(try !policy(flags).createsEncryptedCluster)
        #expect(!offersWireGuard(try policy(flags)))
        #expect(try policy(flags, hasWireGuard: false).objection(to: vxlan, isCreating: true) == nil)
    }

    @Test(arguments: ["10.0.0.1", "192.168.1.1", "100.64.0.1", "fd00::1"])
    func `a private machine uses VXLAN as it is`(address: String) throws {
        #expect(try policy(at: address, hasWireGuard: false).objection(to: vxlan, isCreating: true) == nil)
        #expect(!offersWireGuard(try policy(at: address)))
    }

    @Test func `a new public machine without WireGuard is refused, but a member goes on`() throws {
        let behindNAT = try policy([.publicIP: ["203.0.113.7"]], at: "10.0.0.1", hasWireGuard: false)
        for machine in [try policy(hasWireGuard: false), try policy(at: "2001:db8::1", hasWireGuard: false), behindNAT]
        {
            let refusal = try #require(machine.objection(to: vxlan))
            #expect(refusal.status == 64)
            #expect(refusal.description.contains("modprobe wireguard"))
            #expect(refusal.description.contains("--backend vxlan"))
        }
        #expect(try policy(hasWireGuard: false, isNew: false).objection(to: vxlan) == nil)
    }

    @Test func `a private --public-ip keeps a machine without WireGuard only from creating a cluster`() throws {
        let machine = try policy([.publicIP: ["10.0.0.1"]], at: "10.0.0.1", hasWireGuard: false)
        #expect(machine.objection(to: vxlan, isCreating: true) != nil)
        #expect(machine.objection(to: vxlan) == nil)
    }

    @Test(arguments: [(nil, true), ("wireguard", true), ("auto", false)] as [(String?, Bool)])
    func `in an encrypted cluster, only auto allows cleartext`(backend: String?, isRequired: Bool) throws {
        let flags: [Setting: [String]] = backend.map { [.backend: [$0]] } ?? [:]
        #expect(try policy(flags).options.requiresEncryption(in: encrypted) == isRequired)
        #expect(try policy(flags).options.isAutomatic(in: encrypted))
        #expect(try policy(flags).objection(to: encrypted) == nil)
        #expect(try (policy(flags, hasWireGuard: false).objection(to: encrypted) != nil) == isRequired)
    }

    @Test func `a machine that joined with 0.5.1 does not begin to require encryption`() throws {
        var marked = encrypted
        marked.encryption = .marked
        #expect(try !policy(isNew: false).options.requiresEncryption(in: marked))
        #expect(try policy(hasWireGuard: false, isNew: false).objection(to: marked) == nil)
    }

    @Test func `--backend vxlan converts only an encrypted cluster of one, and never clears auto's mark`() throws {
        let flags: [Setting: [String]] = [.backend: ["vxlan"]]
        #expect(try policy(flags).objection(to: encrypted)?.description.contains("would reach nobody") == true)
        #expect(try configure(flags).applyingBackend(to: encrypted, isAlone: false) == encrypted)
        #expect(try configure(flags).applyingBackend(to: encrypted, isAlone: true) == vxlan)
        let auto = try configure([.backend: ["auto"]]).applyingBackend(to: vxlan, isAlone: false)
        #expect(auto.isAutomatic)
        #expect(try configure(flags).applyingBackend(to: auto, isAlone: true) == auto)
    }

    @Test func `an observer is refused where it could not send anything`() throws {
        var wireGuard = vxlan
        wireGuard.backend = .wireGuard
        let observer = try policy([.observer: ["true"]])
        #expect(observer.objection(to: encrypted) != nil)
        #expect(observer.objection(to: wireGuard) != nil)
        #expect(observer.objection(to: vxlan) == nil)
        #expect(!offersWireGuard(observer))
        #expect(try policy([.observer: ["true"], .requireEncryption: ["true"]]).objection(to: vxlan) != nil)
        #expect(try policy([.observer: ["true"], .backend: ["auto"]]).objection(to: encrypted) == nil)
    }

    @Test func `the owner's rule keeps a public machine on VXLAN, even if it is loaded late at a boot`() throws {
        let machine = try policy(isNew: false)
        #expect(offersWireGuard(machine))
        #expect(!offersWireGuard(machine, isObstructed: true))
        let held = machine.consideringVXLAN(previous: nil, isBoot: false) { true }.options
        #expect(!offersWireGuard(machine, previous: held, isBoot: true))
        #expect(offersWireGuard(machine, previous: held))
    }

    @Test(
        arguments: [["allow-from": ["192.168.1.0/24"]], ["no-tunnel-filter": ["true"]], ["gbp": ["true"]]]
            as [[Setting: [String]]])
    func `a public machine that admits other sources, or carries marks, stays on VXLAN`(flags: [Setting: [String]])
        throws
    {
        #expect(!offersWireGuard(try policy(flags, isNew: false)))
    }

    @Test func `a later rule does not take a public machine back to cleartext`() throws {
        let machine = try policy(isNew: false)
        let offering = machine.consideringVXLAN(previous: nil, isBoot: false) { false }.options
        #expect(offersWireGuard(machine, previous: offering, isObstructed: true))
    }
}
