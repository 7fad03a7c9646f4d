internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Gossip
internal import Inspection
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Names
internal import Netlink
internal import Routing

/// Operator commands for this machine's devices and clients. Each returns once the change is on the disk.
struct GuestOperations: Sendable {
    let daemon: Daemon

    /// Where a new guest can go.
    private struct Place: Sendable {
        let network: IPv4Block
        let subnet: IPv4Block
        let taken: Set<IPv4Address>
        let machines: Set<String>

        /// The guest would answer for the machine's name.
        func checkNoMachine(isCalled name: String) throws(ControlError) {
            guard machines.contains(name) else { return }
            throw ControlError(.conflict, "a machine is called \(name); choose another name")
        }

        func freeHost(for name: String, among guests: Guests) throws(ControlError) -> UInt32 {
            if let host = guests.freeHost(for: name, in: subnet, besides: taken) { return host }
            let problem =
                subnet.guestBlock.map { "no address of \($0) is free; remove a guest, or use another machine" }
                ?? "\(subnet) has no room for guests; they need a cluster with a --subnet-len up to 26"
            throw ControlError(.poolExhausted, problem)
        }
    }

    private var context: DaemonContext { daemon.context }

    func list() async -> GuestsInfo {
        let hasClients = await !daemon.routing.guests.clients.isEmpty
        let peers = hasClients ? await context.dataplane.clientPeers(of: context.configuration.instance) : []
        return await daemon.view.guests(peers)
    }

    // MARK: Devices

    func add(_ request: DeviceRequest) async throws -> DeviceChange {
        let (name, services) = (try Self.name(request.name), try Self.services(request.services))
        let target = try Self.address(request.target)
        let place = try await place()
        let link: DeviceLink
        do { link = try await context.dataplane.link(to: target, outside: place.network) } catch let refusal
            as DeviceLink.Refusal
        {
            throw ControlError(.badRequest, "\(target) \(refusal)")
        }
        let (device, former, state, isFirst) = try await change(dryRun: request.dryRun) { guests in
            guard !guests.clients.contains(where: { $0.name == name }) else {
                throw ControlError(.conflict, "a client is called \(name); choose another name")
            }
            let (former, isFirst) = (guests.devices.first { $0.name == name }, guests.isEmpty)
            if former == nil { try place.checkNoMachine(isCalled: name) }
            let host = try former?.host ?? place.freeHost(for: name, among: guests)
            let device = Guests.Device(
                name: name, host: host, link: link, services: services, calls: request.calls == true)
            guests.devices = (guests.devices.filter { $0.name != name } + [device]).sorted { $0.host < $1.host }
            let wasSuspended = guests.suspended.remove(name) != nil
            let state = former == nil ? "added" : former != device ? "changed" : wasSuspended ? "resumed" : "unchanged"
            return (device, former, state, isFirst)
        }
        var change = await daemon.view.change(of: name, state, dryRun: request.dryRun)
        if isFirst { change.reserved = place.subnet.guestBlock?.description }
        return DeviceChange(
            device: DeviceInfo(device, in: place.subnet), change: logged(change, "device \(name)"),
            former: former.flatMap { $0 == device ? nil : DeviceInfo($0, in: place.subnet) })
    }

    func removeDevice(_ choice: GuestChoice) async throws -> DeviceChange {
        let device = try await change(dryRun: choice.dryRun) { guests in
            guard let index = guests.devices.firstIndex(where: { $0.name == Guests.name(choice.name) }) else {
                throw ControlError(
                    .notFound, "this machine has no device \(quoted(choice.name)); see `leasectl device`")
            }
            return guests.devices.remove(at: index)
        }
        let change = await daemon.view.change(of: device.name, "removed", dryRun: choice.dryRun)
        let subnet = await daemon.gossip.ledger?.heldClaim?.subnet
        return DeviceChange(device: DeviceInfo(device, in: subnet), change: logged(change, "device \(device.name)"))
    }

    // MARK: Clients

    func add(_ request: ClientRequest) async throws -> ClientChange {
        let (name, gateway) = (try Self.name(request.name), context.clientGateway)
        guard let key = ClientKey.bytes(ofPublic: request.publicKey.trimmed) else {
            // The text may be a private key.
            throw ControlError(.badRequest, "--public-key is not a client's key; give the 44 characters of `wg pubkey`")
        }
        guard key != gateway.publicKey else {
            throw ControlError(.badRequest, "--public-key is this machine's key; give the client's own")
        }
        let resolver = try request.dns.map(Self.address)
        let endpoint = try await daemon.view.clientEndpoint(request.endpoint)
        let place = try await place()
        if let resolver, !resolver.isUsableUnicast || resolver.isLinkLocal || resolver == place.subnet.base {
            throw ControlError(
                .badRequest, "--dns \(resolver) cannot answer all of a client's queries; give a DNS server")
        }
        do { try await context.dataplane.checkClientGateway(gateway, network: place.network) } catch {
            throw ControlError(.conflict, "\(error)")
        }
        let (client, isFirst) = try await change(dryRun: request.dryRun) { guests in
            try guests.checkNew(name: name, key: key)
            try place.checkNoMachine(isCalled: name)
            let client = Guests.Client(
                name: name, host: try place.freeHost(for: name, among: guests), publicKey: key, resolver: resolver,
                subnet: place.subnet, machineKey: gateway.publicKey,
                port: endpoint.port == gateway.port ? gateway.port : nil)
            defer { guests.clients.append(client) }
            return (client, guests.isEmpty)
        }
        // The subnet is a part of the client's configuration.
        if request.dryRun != true { await daemon.pin(place.subnet) }
        var change = await daemon.view.change(of: name, "added", dryRun: request.dryRun)
        if isFirst { change.reserved = place.subnet.guestBlock?.description }
        let others = resolver.flatMap { place.network.contains($0) ? nil : ["\($0)/32"] } ?? []
        let end = ClientChange.Gateway(
            publicKey: ClientKey.text(ofPublic: gateway.publicKey), endpoint: "\(endpoint)", port: gateway.port,
            mtu: ClientGateway.mtu, allowedIPs: ["\(place.network)"] + others, nameServer: "\(place.subnet.base)")
        return ClientChange(client: ClientInfo(client), change: logged(change, "client \(name)"), gateway: end)
    }

    func removeClient(_ choice: GuestChoice) async throws -> ClientChange {
        let client = try await change(dryRun: choice.dryRun) { guests in
            guard let index = guests.clients.firstIndex(where: { $0.name == Guests.name(choice.name) }) else {
                throw ControlError(
                    .notFound, "this machine has no client \(quoted(choice.name)); see `leasectl client`")
            }
            return guests.clients.remove(at: index)
        }
        let change = await daemon.view.change(of: client.name, "removed", dryRun: choice.dryRun)
        return ClientChange(client: ClientInfo(client), change: logged(change, "client \(client.name)"))
    }

    // MARK: Both

    func resume(_ choice: GuestChoice) async throws -> GuestChange {
        let (name, wasSuspended) = try await change(dryRun: choice.dryRun) { guests in
            guard let name = Guests.name(choice.name), guests.names.contains(name) else {
                throw ControlError(
                    .notFound,
                    "this machine has no guest \(quoted(choice.name)); see `leasectl device` and `leasectl client`")
            }
            return (name, guests.suspended.remove(name) != nil)
        }
        let change = await daemon.view.change(of: name, wasSuspended ? "resumed" : "unchanged", dryRun: choice.dryRun)
        return logged(change, "guest \(name)")
    }

    private func change<Result: Sendable>(
        dryRun: Bool?, _ body: @escaping @Sendable (inout Guests) throws -> Result
    ) async throws -> Result {
        let published = await daemon.guestMark
        do {
            let result = try await context.store.changeGuests(dryRun: dryRun == true) {
                try $0.change(after: published, random: .random(in: .min ... .max), body)
            }
            await daemon.followGuests()
            return result
        } catch {
            // The operator may have restored the file since it was last read.
            await daemon.followGuests()
            throw error
        }
    }

    private func logged(_ change: GuestChange, _ guest: String) -> GuestChange {
        if !change.dryRun, change.state != "unchanged" {
            daemon.log.notice("operator command: the \(guest) is \(change.state)", id: "ordered")
        }
        return change
    }

    private func place() async throws -> Place {
        let (network, subnet) = try await daemon.view.subnetForGuests
        let named = context.names.directory?.listings[daemon.nodeID]?.entries.filter { $0.guest == nil } ?? []
        let taken = try await context.dataplane.takenGuestAddresses(in: subnet)
        let machines = await daemon.gossip.ledger?.table.all.filter { $0.record.role != .departed }.compactMap {
            NameLabel(machine: $0.record.name)?.description
        }
        return Place(
            network: network, subnet: subnet, taken: taken.union(named.compactMap(\.address.v4)),
            machines: Set(machines ?? []))
    }

    private static func name(_ text: String) throws(ControlError) -> String {
        guard let name = Guests.name(text) else {
            throw ControlError(.badRequest, "\(quoted(text)) is not a name; use up to 63 of a-z, 0-9, - and _")
        }
        return name
    }

    private static func address(_ text: String) throws(ControlError) -> IPv4Address {
        do { return try IPv4Address(parsing: text.trimmed) } catch {
            throw ControlError(.badRequest, "\(error); write one such as 192.168.1.50")
        }
    }

    private static func services(_ texts: [String]?) throws(ControlError) -> [AllowRule.Service] {
        guard let texts else { return [] }
        guard (1...AllowRule.maxServices).contains(texts.count) else {
            throw ControlError(.badRequest, "give 1 to \(AllowRule.maxServices) services, or none for all traffic")
        }
        var services: [AllowRule.Service] = []
        for text in texts {
            guard let service = AllowRule.Service(parsing: text) else {
                throw ControlError(
                    .badRequest, "\(quoted(text)) is not a service; write tcp/9100, udp/5000-5100 or icmp")
            }
            if !services.contains(service) { services.append(service) }
        }
        return services
    }
}

extension Guests {
    fileprivate func checkNew(name: String, key: [UInt8]) throws(ControlError) {
        if devices.contains(where: { $0.name == name }) {
            throw ControlError(.conflict, "a device is called \(name); choose another name")
        }
        if let other = clients.first(where: { $0.name == name || $0.publicKey == key }) {
            let problem = other.name == name ? "the client \(name) exists" : "the client \(other.name) has this key"
            throw ControlError(
                .conflict, "\(problem); for a new configuration, first run: leasectl client remove \(other.name)")
        }
    }
}

extension Daemon {
    fileprivate var guestMark: UInt64 { (gossip.ledger?.own ?? context.firstRecord).guestMark }

    /// Call this when the file of guests or the own record may have changed.
    func followGuests() {
        let guests = context.store.guests.list.checked(against: guestMark)
        if guests.edition.mark > 0 { feedGossip(.ledger(.guests(guests.edition))) }
        guard guests != routing.guests else { return }
        if !guests.suspended.isSubset(of: routing.guests.suspended) { warn(ofSuspended: guests.suspended) }
        feedRouting(.guests(guests))
        if context.names.isRunning { updateNames() }
    }

    func warn(ofSuspended names: Set<String>) {
        guard !names.isEmpty else { return }
        log.warning(
            "the guests come from a backup that is older than a removal, so these are suspended: "
                + "\(names.sorted().listed(8)); see `leasectl doctor`", id: "guests-suspended")
    }

    fileprivate func pin(_ subnet: IPv4Block) {
        guard let claim = gossip.ledger?.heldClaim, claim.subnet == subnet, claim.claimClass != .pinned else { return }
        feedGossip(.ledger(.command(.pin(subnet))))
    }
}
