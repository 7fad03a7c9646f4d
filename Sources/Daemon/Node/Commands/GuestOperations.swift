internal import Addressing
package import ControlAPI
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import LeaseStore
internal import Names
internal import Netlink
internal import Routing

/// Operator commands for this machine's devices and clients. Each returns once the change is on the disk.
package struct GuestOperations: Sendable {
    let view: ClusterView

    package init(view: ClusterView) { self.view = view }

    /// Where a new guest can go.
    private struct Place: Sendable {
        let network: IPv4Block
        let subnet: IPv4Block
        let taken: Set<IPv4Address>
        let machines: Set<String>

        /// The guest would answer for the machine's name.
        func checkNoMachine(isCalled name: String) throws(ControlError) {
            guard machines.contains(name) else { return }
            throw ControlError(.conflict, "a machine is already called \(name); choose another name")
        }

        func freeHost(for name: String, among guests: Guests) throws(ControlError) -> UInt32 {
            if let host = guests.freeHost(for: name, in: subnet, besides: taken) { return host }
            let problem =
                subnet.guestBlock.map { "no address of \($0) is free; remove a guest, or use another machine" }
                ?? "\(subnet) has no room for guests; they need a cluster with a --subnet-len up to 26"
            throw ControlError(.poolExhausted, problem)
        }
    }

    // MARK: Devices

    package func add(_ request: DeviceRequest) throws -> Decision<DeviceChange> {
        let (name, services) = (try Self.name(request.name), try Self.services(request.services))
        let target = try Self.address(request.target)
        let place = try place()
        let link = try link(to: target, outside: place.network)
        return change(dryRun: request.dryRun) { guests in
            guard !guests.clients.contains(where: { $0.name == name }) else {
                throw ControlError(.conflict, "a client is already called \(name); choose another name")
            }
            let previous = guests.devices.first { $0.name == name }
            if previous == nil { try place.checkNoMachine(isCalled: name) }
            let host = try previous?.host ?? place.freeHost(for: name, among: guests)
            let device = Guests.Device(
                name: name, host: host, link: link, services: services, calls: request.calls == true)
            guests.devices = (guests.devices.filter { $0.name != name } + [device]).sorted { $0.host < $1.host }
            guests.suspended.remove(name)
        } then: { before, after, view in
            let (previous, device) = (try? before.device(name), try after.device(name))
            let wasSuspended = before.suspended.contains(name)
            let state: GuestChange.State =
                previous == nil ? .added : previous != device ? .changed : wasSuspended ? .resumed : .unchanged
            var change = view.change(of: name, state, dryRun: request.dryRun)
            if before.isEmpty { change.reserved = place.subnet.guestBlock }
            let reply = DeviceChange(
                device: DeviceInfo(device, in: place.subnet), change: change,
                previous: previous.flatMap { $0 == device ? nil : DeviceInfo($0, in: place.subnet) })
            return Decision(reply, effects: Self.log(change, of: "device \(name)"))
        }
    }

    private func link(to target: IPv4Address, outside network: IPv4Block) throws -> DeviceLink {
        switch view.answers.deviceLink {
        case nil: throw Question.deviceLink(to: target, outside: network)
        case .failure(let refusal): throw ControlError(.badRequest, "\(target) \(refusal)")
        case .success(let link): return link
        }
    }

    package func removeDevice(_ choice: GuestChoice) throws -> Decision<DeviceChange> {
        change(dryRun: choice.dryRun) { guests in
            let device = try guests.device(choice.name)
            guests.devices.removeAll { $0.name == device.name }
        } then: { before, _, view in
            let device = try before.device(choice.name)
            let change = view.change(of: device.name, .removed, dryRun: choice.dryRun)
            let info = DeviceInfo(device, in: view.gossip.ledger?.heldClaim?.subnet)
            return Decision(
                DeviceChange(device: info, change: change), effects: Self.log(change, of: "device \(device.name)"))
        }
    }

    // MARK: Clients

    package func add(_ request: ClientRequest) throws -> Decision<ClientChange> {
        let (name, gateway) = (try Self.name(request.name), view.setup.clientGateway)
        guard let key = ClientKey.bytes(ofPublic: request.publicKey.trimmed) else {
            // The text may be a private key.
            throw ControlError(.badRequest, "--public-key is not a client's key; give the 44 characters of `wg pubkey`")
        }
        guard key != gateway.publicKey else {
            throw ControlError(.badRequest, "--public-key is this machine's key; give the client's own")
        }
        let resolver = try request.dns.map(Self.address)
        let endpoint = try view.clientEndpoint(request.endpoint)
        let place = try place()
        if let resolver, !resolver.isUsableUnicast || resolver.isLinkLocal || resolver == place.subnet.base {
            throw ControlError(
                .badRequest, "--dns \(resolver) cannot answer all of a client's queries; give a DNS server")
        }
        guard let check = view.answers.clientGateway else { throw Question.clientGateway(network: place.network) }
        if case .failure(let problem) = check { throw ControlError(.conflict, "\(problem)") }
        // A route for its endpoint's address would lead the client's tunnel into itself.
        let dns = try resolver.map { try mayBeEndpoint($0, endpoint) ? place.subnet.base : $0 }
        let others = dns.flatMap { place.network.contains($0) ? nil : ["\($0)/32"] } ?? []
        let end = ClientChange.Gateway(
            publicKey: ClientKey.text(ofPublic: gateway.publicKey), endpoint: "\(endpoint)", port: gateway.port,
            mtu: ClientGateway.mtu, allowedIPs: ["\(place.network)"] + others, nameServer: "\(place.subnet.base)",
            dns: dns?.description)
        return change(dryRun: request.dryRun) { guests in
            let existing = guests.clients.first { $0.name == name }
            let client = Guests.Client(
                name: name, host: try existing?.host ?? place.freeHost(for: name, among: guests), publicKey: key,
                resolver: resolver, subnet: place.subnet, machineKey: gateway.publicKey,
                port: endpoint.port == gateway.port ? gateway.port : nil)
            // A repeated command changes nothing, and does not resume a suspended client.
            if client == existing, !guests.suspended.contains(name) { return }
            try guests.checkNew(name: name, key: key)
            try place.checkNoMachine(isCalled: name)
            guests.clients.append(client)
        } then: { before, after, view in
            let state: GuestChange.State = before.clients == after.clients ? .unchanged : .added
            var change = view.change(of: name, state, dryRun: request.dryRun)
            if before.isEmpty { change.reserved = place.subnet.guestBlock }
            // The subnet is a part of the client's configuration.
            let claim = view.gossip.ledger?.heldClaim
            let needsPin = !change.dryRun && claim?.subnet == place.subnet && claim?.claimClass != .pinned
            let stored = CommandEffect.awaitStored(.pin(place.subnet), on: view.nodeID, holding: place.subnet)
            let pin: [CommandEffect] = needsPin ? [.ledger(.command(.pin(place.subnet))), stored] : []
            return Decision(
                ClientChange(client: ClientInfo(try after.client(name)), change: change, gateway: end),
                effects: pin + Self.log(change, of: "client \(name)"))
        }
    }

    /// A name may lead to any address at which the machine is reached.
    private func mayBeEndpoint(_ address: IPv4Address, _ endpoint: HostPort) throws -> Bool {
        if let literal = try? AnyIPAddress(parsing: endpoint.host) { return literal == .v4(address) }
        let ledger = try view.ledger
        let own = view.answers.ownAddresses + [ledger.own.publicIP]
        return own.contains(.v4(address)) && !ledger.pool.network.contains(address)
    }

    package func removeClient(_ choice: GuestChoice) throws -> Decision<ClientChange> {
        change(dryRun: choice.dryRun) { guests in
            let client = try guests.client(choice.name)
            guests.clients.removeAll { $0.name == client.name }
        } then: { before, _, view in
            let client = try before.client(choice.name)
            let change = view.change(of: client.name, .removed, dryRun: choice.dryRun)
            return Decision(
                ClientChange(client: ClientInfo(client), change: change),
                effects: Self.log(change, of: "client \(client.name)"))
        }
    }

    // MARK: Both

    package func resume(_ choice: GuestChoice) throws -> Decision<GuestChange> {
        let name = Guests.name(choice.name) ?? ""
        return change(dryRun: choice.dryRun) { guests in
            guard guests.names.contains(name) else {
                throw ControlError(
                    .notFound,
                    "this machine has no guest \(quoted(choice.name)); see `leasectl device` and `leasectl client`")
            }
            guests.suspended.remove(name)
        } then: { before, _, view in
            let state: GuestChange.State = before.suspended.contains(name) ? .resumed : .unchanged
            let change = view.change(of: name, state, dryRun: choice.dryRun)
            return Decision(change, effects: Self.log(change, of: "guest \(name)"))
        }
    }

    /// Edits the guests as the file has them, then answers from the result.
    private func change<Reply>(
        dryRun: Bool?, _ edit: @escaping @Sendable (inout Guests) throws -> Void,
        then answer: @escaping @Sendable (_ before: Guests, _ after: Guests, ClusterView) throws -> Decision<Reply>
    ) -> Decision<Reply> {
        Decision(effects: [.changeGuests(dryRun: dryRun == true, edit)]) { view in
            try answer(view.answers.guests.before, view.answers.guests.after, view)
        }
    }

    private static func log(_ change: GuestChange, of guest: String) -> [CommandEffect] {
        change.dryRun || change.state == .unchanged ? [] : [.log("the \(guest) is \(change.state)")]
    }

    private func place() throws -> Place {
        let (network, subnet) = try view.subnetForGuests
        guard let taken = view.answers.takenAddresses[subnet] else { throw Question.takenAddresses(in: subnet) }
        let machines = try view.ledger.table.all.filter { $0.record.role != .departed }.compactMap {
            NameLabel(machine: $0.record.name)?.description
        }
        return Place(network: network, subnet: subnet, taken: taken, machines: Set(machines))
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
    fileprivate func device(_ text: String) throws(ControlError) -> Device {
        if let device = devices.first(where: { $0.name == Guests.name(text) }) { return device }
        throw ControlError(.notFound, "this machine has no device \(quoted(text)); see `leasectl device`")
    }

    fileprivate func client(_ text: String) throws(ControlError) -> Client {
        if let client = clients.first(where: { $0.name == Guests.name(text) }) { return client }
        throw ControlError(.notFound, "this machine has no client \(quoted(text)); see `leasectl client`")
    }

    fileprivate func checkNew(name: String, key: [UInt8]) throws(ControlError) {
        if devices.contains(where: { $0.name == name }) {
            throw ControlError(.conflict, "a device is already called \(name); choose another name")
        }
        if let other = clients.first(where: { $0.name == name || $0.publicKey == key }) {
            let problem = other.name == name ? "the client \(name) exists" : "the client \(other.name) has this key"
            throw ControlError(
                .conflict, "\(problem); for a new configuration, first run: leasectl client remove \(other.name)")
        }
    }
}
