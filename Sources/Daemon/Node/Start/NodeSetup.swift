package import Access
package import Addressing
package import Dataplane
internal import Keys
package import LeaseLedger
internal import Routing
package import Settings

/// The facts that do not change after a node's start, and the configuration of the data plane that follows from them.
package struct NodeSetup: Sendable {
    /// This node's end of its WireGuard tunnels.
    package struct WireGuard: Sendable {
        let privateKey: [UInt8]
        let publicKey: [UInt8]
        /// The device's port.
        let port: UInt16
        /// Whether its packets travel through gossip's port.
        let sharesPort: Bool

        package init(privateKey: [UInt8], publicKey: [UInt8], port: UInt16, sharesPort: Bool) {
            self.privateKey = privateKey
            self.publicKey = publicKey
            self.port = port
            self.sharesPort = sharesPort
        }
    }

    @Indirect package private(set) var configuration: FeltdConfiguration
    @Indirect private(set) var encryption: EncryptionPolicy
    package let clusterID: UInt64
    /// The node's record until the ledger starts.
    @Indirect package private(set) var firstRecord: NodeRecord
    /// The VXLAN device's address, unless another node turns out to have the same one.
    package let vtepMAC: MACAddress
    /// The cryptography for the roster, and for the keys that peers pass on. Nil for an insecure cluster.
    package var cryptography: (any AccessCryptography)?
    package var wireGuard: WireGuard?
    package var clientGateway = ClientGateway()
    package var storePath = ""
    /// Whether the disk belonged to another identity at the start.
    package var hasNewIdentity = false
    package var hasKernelIPv6 = true
    /// Whether a service manager has started feltd.
    package var isService = false

    package init(
        _ configuration: FeltdConfiguration, encryption: EncryptionPolicy, clusterID: UInt64, firstRecord: NodeRecord,
        vtepMAC: MACAddress
    ) {
        self.clusterID = clusterID
        self.vtepMAC = vtepMAC
        self.configuration = configuration
        self.encryption = encryption
        self.firstRecord = firstRecord
    }

    /// The address given with --public-ip. If that is a DNS name, the address it last resolved to.
    var publicAddress: AnyIPAddress? {
        let wasResolved = firstRecord.publicName != nil && firstRecord.endpoints.count > 1
        return configuration.publicIP ?? (wasResolved ? firstRecord.publicIP : nil)
    }

    /// The name of the VXLAN device, whose addresses are no container's.
    func overlayDevice(in settings: NetworkSettings?) -> String { configuration.device ?? settings?.deviceName ?? "" }

    var routingOptions: Routing.Options {
        var options = Routing.Options(clusterID: clusterID, firstRecord: firstRecord, vtepMAC: vtepMAC) {
            dataplaneConfiguration(settings: $0, vtepMAC: $1, ownSubnet: $2)
        }
        options.bridge = configuration.cniConfiguration.map { _ in configuration.instance.bridge }
        options.allowedSources = configuration.allowedSources
        options.clientGateway = clientGateway
        options.filtersTunnels = configuration.filtersTunnels
        options.forwardsContainers = configuration.forwardsContainers
        options.isBound = configuration.boundAddress != nil
        options.isInsecure = configuration.insecure
        options.keepsRuntimeRules = configuration.keepsRuntimeRules
        options.masquerades = configuration.masquerades
        options.tracksTunnel = configuration.tracksTunnel
        return options
    }

    package func dataplaneConfiguration(
        settings: NetworkSettings, vtepMAC: MACAddress, ownSubnet: IPv4Block?
    ) -> DataplaneConfiguration {
        var dataplane = DataplaneConfiguration(
            instance: configuration.instance, settings: settings, forwards: configuration.forwards, vtepMAC: vtepMAC,
            ownSubnet: ownSubnet)
        dataplane.apply(encryption.options)
        dataplane.wireGuard = wireGuard(in: settings)
        dataplane.ipv6Pool = IPv6Pool(settings, clusterID: clusterID)
        dataplane.hasIPv6 = firstRecord.hasIPv6
        return dataplane
    }

    /// The tunnels in this node's record.
    func tunnels(_ settings: NetworkSettings) -> [BackendData] {
        let port = wireGuard(in: settings)?.publicPort
        let mark = BackendData.automatic(requiresEncryption: encryption.options.requiresEncryption(in: settings))
        let tunnels = settings.tunnels(
            vtepMAC: vtepMAC,
            wireGuard: wireGuard.flatMap { key in
                port.map { WireGuardOffer(publicKey: key.publicKey, port: $0) }
            })
        return encryption.options.isAutomatic(in: settings) ? tunnels + [mark] : tunnels
    }

    /// Returns the key and ports of the WireGuard device, or nil if this node does not offer WireGuard.
    package func wireGuard(in settings: NetworkSettings) -> WireGuardOptions? {
        guard encryption.options.offersWireGuard(in: settings, isSupported: encryption.hasWireGuard), let wireGuard
        else { return nil }
        return WireGuardOptions(
            privateKey: wireGuard.privateKey, port: wireGuard.port,
            sharedPort: wireGuard.sharesPort ? configuration.bindPort : nil)
    }
}

extension FeltdConfiguration {
    package var seeds: [HostPort] {
        joins.flatMap { target -> [HostPort] in
            switch target {
            case .host(let host): [host]
            case .token(let token):
                token.seeds.compactMap { try? HostPort(parsing: $0.description) } + [token.name].compactMap(\.self)
            }
        }
    }

    /// Why this machine cannot run in a cluster with these settings. Nil if it can.
    package func objection(to settings: NetworkSettings) -> StartFailure? {
        guard settings.backend.isKnown else {
            return StartFailure(
                "the cluster's backend (\(settings.backend)) is of a newer release; install that release here, too",
                status: StartFailure.usage)
        }
        do { try checkPinnedSubnet(in: settings) } catch { return StartFailure("\(error)", status: StartFailure.usage) }
        return nil
    }
}

extension AccessCryptography {
    /// Returns the public key and the key ids that the node's record publishes.
    func security(holding ring: KeyRingState) -> NodeSecurity {
        NodeSecurity(agreementKey: agreementKey, keyIDs: ring.ids.map(\.bits))
    }
}
