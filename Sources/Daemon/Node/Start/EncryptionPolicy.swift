package import Addressing
package import Dataplane
package import LeaseLedger
package import Settings

/// Decides what a machine's flags, kernel and address mean for its traffic in a cluster with given settings.
///
/// In an encrypted cluster, the machine encrypts everything or is refused. In a VXLAN cluster, a machine with a public
/// address offers WireGuard too, unless its operator has named a backend.
package struct EncryptionPolicy: Sendable {
    let hasWireGuard: Bool
    /// The operator's options, and what this policy adds to them.
    package private(set) var options: DataplaneOptions

    private let configuration: FeltdConfiguration
    /// Whether packets to and from the machine may cross the Internet.
    private let isPublic: Bool
    /// Whether the machine has never had a cluster.
    private let isNew: Bool
    /// Such a machine keeps running, because it may serve as a relay or an admin. Its `status` fails.
    private let wasWireGuardObserver: Bool

    /// - Parameter address: the underlay's. Nil if it does not matter.
    package init(
        _ configuration: FeltdConfiguration, address: AnyIPAddress?, isNew: Bool, ties: ClusterTies? = nil,
        hasWireGuard: Bool
    ) {
        self.configuration = configuration
        self.isNew = isNew
        self.hasWireGuard = hasWireGuard
        options = configuration.dataplaneOptions
        isPublic = configuration.publicName != nil || (configuration.publicIP ?? address)?.isPrivate == false
        wasWireGuardObserver = ties?.wasWireGuardObserver ?? false
    }

    package var createsEncryptedCluster: Bool { hasWireGuard && !configuration.namesBackend }

    /// Whether VXLAN would expose the traffic, although the operator has not chosen VXLAN.
    private var isExposed: Bool { isPublic && !configuration.namesBackend && !configuration.requiresEncryption }

    /// Whether VXLAN may bring packets from addresses outside the cluster. WireGuard would drop them.
    private var admitsOtherSources: Bool { !configuration.allowedSources.isEmpty || !configuration.filtersTunnels }

    /// Returns the policy for a machine whose cluster uses, or may use, plain VXLAN.
    /// - Parameters:
    ///   - previous: the options of the last start.
    ///   - isBoot: whether the machine has just booted, so that the owner's rules may not be loaded yet.
    ///   - isObstructed: whether WireGuard would do harm, for example by missing an owner's rule for the VXLAN device.
    package func consideringVXLAN(previous: DataplaneOptions?, isBoot: Bool, isObstructed: () -> Bool)
        -> EncryptionPolicy
    {
        guard isExposed, hasWireGuard, !configuration.isObserver else { return self }
        var policy = self
        if previous?.addsWireGuard != true {
            if admitsOtherSources || configuration.gbp { return self }
            let wasObstructed = isBoot && previous?.isWireGuardObstructed == true
            if wasObstructed || isObstructed() { policy.options.isWireGuardObstructed = true }
        }
        if policy.options.isWireGuardObstructed != true { policy.options.addsWireGuard = true }
        return policy
    }

    /// Why this machine may not run with these settings. Nil if it may.
    package func objection(to settings: NetworkSettings, isCreating: Bool = false) -> StartFailure? {
        let isRequired = options.requiresEncryption(in: settings)
        // Behind a provider's NAT, only --public-ip shows that the Internet reaches the machine.
        let wouldLeak = isExposed || isCreating && configuration.publicIP != nil && !configuration.namesBackend
        let reason: String
        if settings.encryption == .required, configuration.asksForCleartext {
            reason =
                "--backend vxlan: the cluster is encrypted, so this machine would reach nobody; leave the flag out, or "
                + "give --backend auto to the machines of a LAN that you trust"
        } else if settings.encryption == .required, isRequired, !hasWireGuard {
            reason =
                "the cluster is encrypted, and this kernel has no WireGuard: run `modprobe wireguard` (Linux 5.6 or "
                + "later); or, to reach only a LAN that you trust, give --backend auto here and on its other machines"
        } else if isNew, wouldLeak, settings.isPlainVXLAN, !hasWireGuard {
            reason =
                "this machine has a public address, and its kernel has no WireGuard: run `modprobe wireguard` (Linux 5.6 "
                + "or later), or give --backend vxlan to send its traffic unencrypted"
        } else if configuration.isObserver, !wasWireGuardObserver, isRequired || settings.backend == .wireGuard {
            reason =
                "--observer: encrypted traffic needs a subnet, so this machine would reach nobody; leave the flag out"
        } else {
            return nil
        }
        return StartFailure(reason, status: StartFailure.usage)
    }

    /// Says why peers are reached unencrypted although the operator has not chosen that, and names the step. It follows
    /// the word "encryption". Nil if there is no such peer.
    func warning(about plan: NetworkPlan) -> String? {
        let settings = plan.configuration.settings
        let sendsCleartext = plan.peers.contains { (try? $0.path.get())?.isEncrypted == false }
        guard sendsCleartext, !configuration.namesBackend else { return nil }
        if settings.isEncrypted {
            return "is optional here, because this machine joined with 0.5.1; run `feltd up --require-encryption`, or "
                + "`feltd up --backend auto` if you trust its LAN"
        }
        guard isExposed, settings.isPlainVXLAN else { return nil }
        if let port = plan.configuration.wireGuard?.publicPort {
            let isBlocked = plan.peers.contains { $0.pending != nil && (try? $0.path.get())?.isProven == true }
            guard isBlocked else { return nil }
            return "is off for a peer whose WireGuard has not answered; if that lasts, open UDP port \(port) here, and "
                + "the port that `leasectl doctor` names there"
        }
        let device = plan.configuration.deviceName
        let wireGuard = configuration.instance.wireGuardDevice
        let step =
            if configuration.isObserver {
                "an observer cannot use WireGuard; run `feltd up --unset observer`"
            } else if hasWireGuard, admitsOtherSources {
                "WireGuard would not carry the addresses that --allow-from or --no-tunnel-filter admits; if no other "
                    + "machine passes those on, run `feltd up --backend wireguard`"
            } else if hasWireGuard, configuration.gbp {
                "WireGuard would not carry the marks of --gbp; if no rule needs them, run `feltd up --backend wireguard`"
            } else if hasWireGuard {
                "a firewall rule names \(device); let it cover \(wireGuard) too, and run `feltd up --backend wireguard`. "
                    + "If no rule does, nft is missing or another network has \(wireGuard); fix that, and restart feltd"
            } else {
                "the kernel has no WireGuard; run `modprobe wireguard` and restart feltd"
            }
        return
            "is off although this machine has a public address: \(step). To accept that, run `feltd up --backend vxlan`"
    }
}

extension FeltdConfiguration {
    fileprivate var asksForCleartext: Bool { request.backend == .vxlan && !request.isAutomatic && !requiresEncryption }

    /// Returns the stored settings with what --backend changes in them.
    /// - Parameter isAlone: whether the machine has never had a peer. It may then still give up its cluster's encryption.
    package func applyingBackend(to stored: NetworkSettings, isAlone: Bool) -> NetworkSettings {
        if isAlone, asksForCleartext, stored.isEncrypted { return stored.unmarked }
        var settings = stored
        if request.isAutomatic { settings.isAutomatic = true }
        return settings
    }
}
