internal import Addressing
internal import Dataplane
internal import Keys
internal import LeaseLedger
internal import Netlink
internal import Node
internal import Settings

/// The settings' requirements for the machine's network.
extension FeltdConfiguration {
    var underlayRequest: UnderlayRequest {
        UnderlayRequest(
            interfaces: interfaces, patterns: interfaceExpressions, canReach: canReach,
            publicIP: publicIP ?? boundAddress?.v6.map { .v6($0) },
            seeds: seeds.compactMap { try? AnyIPAddress(parsing: $0.host) },
            ownDevices: [device, instance.wireGuardDevice, instance.clientDevice].compactMap { $0 })
    }

    var choosesInterface: Bool {
        !interfaces.isEmpty || !interfaceExpressions.isEmpty || canReach != nil || publicIP != nil
    }

    func listeningEndpoint(over underlay: Underlay) -> Endpoint {
        Endpoint(address: listeningAddress(over: underlay, hasIPv6: IPFamily.inKernel.contains(.v6)), port: bindPort)
    }

    /// Throws if feltd cannot use this underlay.
    /// - Parameter isNew: whether feltd has never run here.
    func check(_ underlay: Underlay, isNew: Bool) throws(StartFailure) {
        guard let settings = try? request.resolved(), request.backend?.carriesPackets != false else { return }
        var plan = DataplaneConfiguration(
            settings: settings, deviceName: device, mtu: mtu, vtepMAC: MACAddress(locallyAdministered: 0))
        if dataplaneOptions.offersWireGuard(in: settings) {
            plan.wireGuard = WireGuardOptions(privateKey: [], port: wireGuardPort)
        }
        do {
            _ = try plan.effectiveMTU(over: underlay)
            try plan.checkDeviceName(over: underlay)
        } catch {
            throw StartFailure("\(error)", status: StartFailure.usage)
        }
        // A member goes on with IPv4.
        if wantsIPv6, let problem = plan.ipv6MTUProblem(over: underlay), isNew {
            throw StartFailure("--ipv6: \(problem)", status: StartFailure.usage)
        }
        if plan.lacksCommonDevice, let publicIP, publicIP != underlay.address {
            throw StartFailure(
                "--public-ip \(publicIP) is not the address of \(underlay.name) (\(underlay.address)): host-gw routes by "
                    + "the interface's own address; leave --public-ip out or use vxlan", status: StartFailure.usage)
        }
    }
}
