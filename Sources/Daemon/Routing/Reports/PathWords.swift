internal import Addressing
internal import ControlAPI
internal import DataPath
internal import Dataplane
internal import LeaseLedger
internal import Problems

/// Describes a `PathFinding`, and names the command that leads to its fix. The finding may be this node's or a peer's.
///
/// Operators paste the commands into a root shell, so they contain no text that a peer has chosen, except a harmless
/// name in a comment.
struct PathWords {
    struct End {
        let record: NodeRecord
        /// The machine's name in messages.
        let name: String
        /// Whether the operator is at this machine.
        let isLocal: Bool
        var sshAddress: AnyIPAddress?
        /// The machine's own address in the cluster.
        var machineAddress: IPv4Address?
    }

    let finding: PathFinding
    /// The machine that has made the finding.
    let here: End
    let there: End
    let network: IPv4Block
    /// The name of `finding.relay`.
    let relayName: String?
    /// The instance on the operator's machine.
    var instance = Instance.unnamed

    var info: PathInfo {
        var info = PathInfo(finding.state.kind, cause: cause, message: message)
        info.fault = finding.isFault
        info.side = finding.side.map { $0 == .here ? .here : .there }
        info.cure = fix
        info.fix = info.cure?.text(for: OperatorShell(instance: instance))
        info.via = finding.state == .relayed ? relayName : nil
        info.tunnel = finding.tunnel.map { BackendName(rawValue: $0.tunnelLabel) }
        info.encrypted = finding.tunnel == nil ? nil : finding.isEncrypted
        info.mtu = finding.mtu
        info.narrow = finding.isNarrow ? true : nil
        return info
    }

    /// The machine at fault. If that is unknown, the reporting machine.
    private var culprit: End { finding.side == .there ? there : here }
    private var other: End { finding.side == .there ? here : there }

    private var cause: PathInfo.Cause? {
        switch finding.state {
        case .lan, .direct, .relayed, .idle, .unknown: nil
        case .testing: .testing
        case .filtered: .filtered
        case .noOwnAddress, .noAddress, .observer: .untestable
        case .down: .down
        case .skipped, .unprovenLink, .cannotEncrypt, .noCommonFamily, .notEncrypted, .notOnLink: .skipped
        case .noRoute: .noRoute
        case .nat: .nat
        case .noRelay: .noRelay
        case .noPath, .noContact: .noPath
        case .diverted: .diverted
        case .blocked: .blocked
        }
    }

    private var message: String? {
        switch finding.state {
        case .lan, .direct, .relayed: nil
        case .idle where here.record.contact == nil && there.record.contact == nil:
            "no container uses it, so it leads through a relay until one does"
        case .idle: "one of the two is metered, so the path is set up when a container uses it"
        case .unknown: "a problem that this release does not know"
        case .testing: "it is being tested"
        case .filtered:
            "the firewall of \(culprit.name) drops feltd's probes; to have the path tested, admit UDP port "
                + "\(culprit.record.endpoint.port) within \(network)"
        case .noOwnAddress: "\(here.name) has no address in the overlay"
        case .noAddress: "one of the two has no address in the overlay"
        case .observer: "their packets must be encrypted, which needs a subnet, and \(here.name) is an observer"
        case .down: "its feltd does not answer; its routes stay"
        case .skipped, .unprovenLink, .cannotEncrypt, .noCommonFamily, .notEncrypted, .notOnLink:
            finding.skipReason.map { "it gets no route: \($0)" } ?? skipMessage
        case .noRoute: "\(culprit.name) has no route to the containers of \(other.name)"
        case .nat: "\(culprit.name) is behind NAT, which only WireGuard can pass"
        case .noRelay: "there is no direct path, and \(relayName ?? "a member"), which reaches both, has --no-relay"
        case .noPath: "other machines hear both, but the two reach each other neither directly nor through a relay"
        case .noContact: "one of the two is metered, and its contact \(relayName ?? "") is down; it looks for another"
        case .diverted:
            "a routing rule or blackhole on \(culprit.name), such as a VPN's, takes the containers' packets"
        case .blocked: blockedMessage
        }
    }

    private var skipMessage: String {
        switch finding.state {
        case .unprovenLink: "they are not on one link, and without WireGuard only neighbours exchange packets"
        case .cannotEncrypt: "their packets must be encrypted, and the kernel of \(culprit.name) lacks WireGuard"
        case .noCommonFamily: "one has only IPv4 and the other only IPv6"
        case .notEncrypted: "\(there.name) offers no encryption, which \(here.name) requires"
        case .notOnLink: "they are not on one link, which host-gw needs"
        default: "\(here.name) refuses to add a route to \(there.name)"
        }
    }

    private var blockedMessage: String {
        let loss = finding.side == nil ? "are lost in both directions" : "do not arrive at \(culprit.name)"
        guard let port = finding.port else {
            return "both are running, but packets with containers' addresses \(loss); a network that checks source "
                + "addresses, as clouds do, needs a tunnel: --backend wireguard"
        }
        return "both are running, but \(finding.isEncrypted ? "WireGuard" : "VXLAN") packets (UDP port \(port)) \(loss)"
    }

    private var fix: Fix? {
        switch finding.state {
        case .unprovenLink:
            on(here, .run("modprobe wireguard", note: "on both machines, with Linux 5.6 or later; then restart feltd"))
        case .cannotEncrypt: on(culprit, .run("modprobe wireguard", note: "Linux 5.6 or later; then restart feltd"))
        case .noCommonFamily, .notOnLink: addWireGuard(where: "on both machines")
        case .notEncrypted: on(there, .run("\(.up) --backend wireguard"))
        case .observer: on(here, .run("\(.up) --unset observer"))
        case .skipped: on(culprit, .readLog)
        case .noRoute: on(culprit, .doctor)
        case .nat:
            addWireGuard(where: "on all machines, with Linux 5.6 or later. Behind 1:1 NAT, --public-ip is enough")
        case .noRelay: .byHand("start feltd without --no-relay on node \(relayID)")
        case .noPath: .byHand("open UDP port \(there.record.endpoint.port) to one of the two, or to a third machine")
        case .noContact: .byHand("start node \(relayID), or add a second machine with a public address")
        case .diverted: on(culprit, .run("ip rule add pref 1 to \(network) lookup main", note: "and at each boot"))
        // This machine's doctor names the command for the other one.
        case .blocked: on(culprit, culprit.isLocal ? .doctor : .run("\(.leasectl) doctor\(source)"))
        default: nil
        }
    }

    private var relayID: String { finding.relay?.short ?? "" }

    private func addWireGuard(where place: Wording) -> Fix {
        guard there.record.instance == .unnamed else { return .byHand("\(.upByHand) --backend wireguard \(place)") }
        return on(here, .run("\(.up) --backend wireguard", note: place))
    }

    /// The --from option for doctor. Beyond a router, packets do not come from a private address, so doctor then looks
    /// the machine up by its address in the cluster.
    private var source: String {
        guard finding.isAcrossNAT, other.record.publicIP.isPrivate else { return " --from \(other.record.publicIP)" }
        return other.machineAddress.map { " --from \($0)" } ?? ""
    }

    private func on(_ machine: End, _ fix: Fix) -> Fix {
        guard !machine.isLocal else { return fix }
        let host = machine.sshAddress?.description
        return fix.on(Fix.Peer(node: machine.name, host: host, instance: machine.record.instance.name))
    }
}
