internal import Access
internal import Addressing
internal import DataPath
internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Netlink
internal import Node
internal import Paths
internal import Routing
internal import Simulation

/// Carries each packet as the kernels' entries say, across LANs, routers and the Internet. It also watches two
/// properties: who reads the containers' packets, and who reaches a container.
final class PacketNetwork {
    /// A datagram, beacon or input that reaches a running feltd.
    enum Arrival {
        /// feltd drops it unless it has the key.
        case datagram(OpenedDatagram)
        case beacon(Beacon, from: Endpoint)
        case input(Routing.Input)
    }

    /// A packet on a slow link.
    private enum Transit {
        case leaving(Packet, from: Host, Site)
        case entering(Packet, from: Host, Site)
    }

    var now = Instant.zero
    private(set) var sites: [Site] = []
    private(set) var hosts: [Host] = []
    /// The share of all packets that the Internet loses.
    var loss = 0.0
    /// The share of WireGuard's packets that is lost between two sites, by their indices.
    var wireGuardLoss: [Set<Int>: Double] = [:]
    private(set) var packets = 0
    private(set) var violations: [String] = []

    private let overlay: IPv4Block
    private let mutant: PathMutant?
    private var random: SplitMix64
    private var arrivals: [(Machine, Arrival)] = []
    private var transits = EventQueue<Transit>()
    /// Whether a test is under way, whose packets take no time.
    private var isTesting = false
    private var publicAddresses: UInt32 = 0
    private var siteIndexes: [AnyIPAddress: Int] = [:]
    private var machinesByKey: [[UInt8]: Machine] = [:]
    /// The machine at which the last packet reached a container.
    private var reached: Machine?

    /// How long a kernel keeps using the entry of a neighbour that does not answer.
    private static let neighbourTimeout = Duration.seconds(8)

    init(overlay: IPv4Block, mutant: PathMutant?, seed: UInt64) {
        self.overlay = overlay
        self.mutant = mutant
        random = SplitMix64(seed: seed)
    }

    func takeArrivals() -> [(Machine, Arrival)] {
        defer { arrivals = [] }
        return arrivals
    }

    /// When the next packet reaches the end of a slow link.
    var nextTransit: Instant? { transits.nextTime }

    func finishTransit() {
        guard let (time, transit) = transits.next() else { return }
        now = time
        finish(transit)
    }

    // MARK: Sites and hosts

    func addSite(behind kind: Router.Kind) -> Site {
        let site = Site(index: sites.count, router: Router(kind, address: newPublicAddress()))
        sites.append(site)
        return site
    }

    func newPublicAddress() -> AnyIPAddress {
        publicAddresses += 1
        return .v4(IPv4Address(bits: 0xC612_0000 + publicAddresses))
    }

    func add(_ host: Host) {
        hosts.append(host)
        if let machine = host as? Machine { machinesByKey[machine.wireGuardKey] = machine }
        attach(host)
    }

    /// Gives a machine that is off another key for WireGuard, as a boot does.
    func renewWireGuardKey(of machine: Machine) {
        machine.wireGuardKey = ModelCryptography.seed(random.next())
        machinesByKey[machine.wireGuardKey] = machine
    }

    /// Takes a host to another site or address. Its cable must be unplugged.
    func move(_ host: Host, to site: Site, address: AnyIPAddress) {
        host.site.hosts.removeAll { $0 === host }
        if host.site.router.hosts[host.endpoint] == host.index { host.site.router.hosts[host.endpoint] = nil }
        host.site = site
        host.address = address
        attach(host)
    }

    private func attach(_ host: Host) {
        host.site.hosts.append(host)
        host.site.router.hosts[host.endpoint] = host.index
        announce(host)
    }

    func setCarrier(of host: Host, to isOn: Bool) {
        guard host.hasCarrier != isOn else { return }
        host.hasCarrier = isOn
        host.neighbours = [:]
        host.spokenAddresses = []
        if let machine = host as? Machine {
            arrivals.append((machine, .input(isOn ? .kernel(.networkChanged) : .link([machine.link]))))
        }
        announce(host)
    }

    /// A gratuitous ARP packet updates the entries that exist.
    private func announce(_ host: Host) {
        guard host.hasCarrier else { return }
        for other in host.site.hosts where other.neighbours[host.address] != nil {
            setNeighbour(host.address, of: other, to: host.hardwareAddress)
        }
    }

    private func setNeighbour(_ address: AnyIPAddress, of host: Host, to hardware: MACAddress?) {
        guard host.neighbours[address]?.hardwareAddress != hardware else { return }
        host.neighbours[address] = hardware.map { Host.Neighbour(hardwareAddress: $0) }
        guard let machine = host as? Machine else { return }
        arrivals.append((machine, .input(.link([.neighbour(address, hardware, on: machine.underlay.interfaceIndex)]))))
    }

    /// The host that gets a frame for the address.
    private func resolve(_ address: AnyIPAddress, from host: Host) -> Host? {
        let owner = host.site.hosts.first { $0.address == address && $0.hasCarrier && $0 !== host }
        if let entry = host.neighbours[address], entry.hardwareAddress != owner?.hardwareAddress {
            let since = entry.silentSince ?? now
            host.neighbours[address]?.silentSince = since
            if now - since >= Self.neighbourTimeout { setNeighbour(address, of: host, to: nil) }
            return nil
        }
        guard let owner else { return nil }
        host.neighbours[address]?.silentSince = nil
        setNeighbour(address, of: host, to: owner.hardwareAddress)
        setNeighbour(host.address, of: owner, to: host.hardwareAddress)
        return owner
    }

    // MARK: Tests

    /// Whether a container can call one on another machine that has never sent anything, and gets the answer.
    func connects(_ one: Machine, to other: Machine) -> Bool {
        guard let from = one.kernel.ownSubnet, let to = other.kernel.ownSubnet else { return false }
        let caller = Endpoint(address: .v4(from.base.advanced(by: 2)), port: 50_000)
        let called = Endpoint(address: .v4(to.base.advanced(by: 3)), port: 80)
        isTesting = true
        defer {
            isTesting = false
            other.spokenAddresses.remove(called.address)
        }
        return [(one, caller, other, called), (other, called, one, caller)].allSatisfy {
            sender, source, receiver, target in
            reached = nil
            send(Packet(source: source, destination: target, payload: .data, transport: .tcp), from: sender)
            return reached === receiver
        }
    }

    /// The machine at which a container's packet for this address arrives. Nil if it is lost.
    func receiver(of address: AnyIPAddress, from sender: Machine) -> Machine? {
        guard let subnet = sender.kernel.ownSubnet else { return nil }
        if subnet.contains(address) { return sender }
        let source = Endpoint(address: .v4(subnet.base.advanced(by: 2)), port: 50_000)
        isTesting = true
        defer { isTesting = false }
        reached = nil
        send(
            Packet(source: source, destination: Endpoint(address: address, port: 80), payload: .data, transport: .tcp),
            from: sender)
        return reached
    }

    /// A stranger sends to a container from its own address: by a route through the machine, and in VXLAN.
    func knock(at machine: Machine, from stranger: Host) {
        guard let subnet = machine.kernel.ownSubnet, machine.process != nil else { return }
        let container = Endpoint(address: .v4(subnet.base.advanced(by: 2)), port: 80)
        let packet = Packet(source: stranger.endpoint, destination: container, payload: .data, transport: .tcp)
        let tunnel = Endpoint(address: machine.address, port: Packet.vxlanPort)
        reached = nil
        for sent in [packet, Packet(source: stranger.endpoint, destination: tunnel, payload: .vxlan(packet))] {
            sendOnLink(sent, from: stranger, via: machine.address)
        }
        if reached != nil { violate("a stranger at \(stranger.address) has reached a container of \(machine.name)") }
    }

    func violate(_ text: String) {
        if violations.count < 8 { violations.append("\(now - .zero): \(text)") }
    }

    /// Records leaked cleartext as a violation, but only if the sender's feltd runs. Without it, a kernel cannot know
    /// that a neighbour has been replaced.
    private func leak(from sender: Host, to receiver: String) {
        guard let machine = sender as? Machine, machine.process != nil else { return }
        violate("cleartext of \(machine.name) has reached \(receiver)")
    }

    // MARK: Out of a machine

    /// - Parameter device: the interface that the packet must leave by. Nil if the routes decide.
    func send(_ packet: Packet, from machine: Machine, through device: Kernel.Interface? = nil) {
        let address = packet.destination.address
        guard overlay.contains(address) else { return transmit(packet, from: machine) }
        if device == .wireGuard { return encrypt(packet, on: machine) }
        guard let route = machine.kernel.route(to: address, typeOfService: packet.typeOfService) else {
            let isGuarded = machine.kernel.firewall?.filter?.guardsExits == true && mutant != .guardsWithRoute
            // Until feltd writes its rules, those of the boot hold back everything.
            if !isGuarded, machine.kernel.firewall != nil, packet.readableDestination != nil {
                leak(from: machine, to: "its router")
            }
            return
        }
        switch Kernel.Interface(rawValue: route.interfaceIndex) {
        case .underlay: if let gateway = route.gateway { sendOnLink(packet, from: machine, via: gateway) }
        case .vxlan:
            guard let end = machine.kernel.tunnelEnd(of: route.gateway) else { return }
            let destination = Endpoint(address: end, port: Packet.vxlanPort)
            transmit(Packet(source: machine.endpoint, destination: destination, payload: .vxlan(packet)), from: machine)
        case .wireGuard: encrypt(packet, on: machine)
        case nil: return
        }
    }

    private func encrypt(_ packet: Packet, on machine: Machine) {
        let peers = machine.kernel.entries?.wireGuardPeers ?? []
        guard let peer = peers.first(where: { $0.subnets.contains { $0.contains(packet.destination.address) } }),
            let endpoint = machine.kernel.sessions[peer.publicKey]?.endpoint
        else { return }
        let payload = Packet.Payload.wireGuard(packet, from: machine.wireGuardKey, to: peer.publicKey)
        machine.kernel.sessions[peer.publicKey]?.counters.sent += UInt64(payload.length)
        countKeepalives(of: peer.publicKey, at: endpoint, for: packet, on: machine)
        guard let loopback = endpoint.address.v4, loopback.isLoopback else {
            return transmit(Packet(source: machine.endpoint, destination: endpoint, payload: payload), from: machine)
        }
        guard let process = machine.process, process.framePort == endpoint.port else { return }
        let bytes = Self.placeholder
        let action = process.frames.route(packet: bytes.span.bytes, sentTo: loopback, at: now)
        carryOut(action, for: payload, frame: [], on: machine)
    }

    /// A session is renewed after two minutes, and data that get no answer draw a keepalive (WireGuard paper, §6).
    private func countKeepalives(of peer: [UInt8], at endpoint: Endpoint, for packet: Packet, on machine: Machine) {
        let other = machinesByKey[peer]
        var lengths: [Int] = []
        if machine.kernel.sessions[peer]?.handshakeAt.map({ now - $0 >= .seconds(120) }) ?? true {
            machine.kernel.sessions[peer]?.handshakeAt = now
            other?.kernel.sessions[machine.wireGuardKey]?.handshakeAt = now
            lengths += [148, 92]
        }
        if case .probe(let probe) = packet.payload, probe.isAnswer { lengths.append(32) }
        for length in lengths where !Site.isOnLink(endpoint.address) {
            let overhead = endpoint.address.isLoopback ? Int(FrameRouter.overhead) : 0
            let keepalive = Packet(
                source: machine.endpoint, destination: endpoint, payload: .wireGuardKeepalive(length: length + overhead)
            )
            for site in [machine.site, other?.site] {
                site?.uplinkBytes[keepalive.payload.kind, default: 0] += keepalive.length
            }
        }
    }

    private func site(at address: AnyIPAddress) -> Site? {
        if let known = siteIndexes[address], sites[known].router.address == address { return sites[known] }
        siteIndexes[address] = sites.firstIndex { $0.router.address == address }
        return siteIndexes[address].map { sites[$0] }
    }

    /// What `FrameRouter` sees of a packet. The payload travels beside the frame.
    private static let placeholder: [UInt8] = [0]

    private func carryOut(
        _ action: FrameRouter.Action, for payload: Packet.Payload, frame: [UInt8], on machine: Machine
    ) {
        func pass(_ payload: Packet.Payload, to endpoint: Endpoint) {
            transmit(Packet(source: machine.endpoint, destination: endpoint, payload: payload), from: machine)
        }
        for node in machine.process?.frames.takeWoken() ?? [] { arrivals.append((machine, .input(.packet(of: node)))) }
        switch action {
        case .sendFrame(let header, let endpoint):
            var start: [UInt8] = []
            header.append(to: &start)
            pass(.frame(start + Self.placeholder, payload), to: endpoint)
        case .sendPacket(let endpoint): pass(payload, to: endpoint)
        case .forward(let endpoint): pass(.frame(frame, payload), to: endpoint)
        case .deliver(let address):
            decrypt(payload, from: Endpoint(address: .v4(address), port: machine.process?.framePort ?? 0), on: machine)
        case .drop: break
        }
    }

    // MARK: Between machines

    private func transmit(_ packet: Packet, from host: Host) {
        let (destination, site) = (packet.destination, host.site)
        guard !Site.isOnLink(destination.address) else {
            return sendOnLink(packet, from: host, via: destination.address)
        }
        packets += 1
        guard host.hasCarrier else { return }
        if packet.readableDestination != nil { leak(from: host, to: "the Internet") }
        site.uplinkBytes[packet.payload.kind, default: 0] += packet.length
        // No router hairpins.
        guard site.router.hasUplink, destination.address != site.router.address else { return }
        var packet = packet
        packet.source = site.router.send(from: packet.source, to: destination, at: now)
        cross(site, .up, packet, as: .leaving(packet, from: host, site))
    }

    private func cross(_ site: Site, _ direction: SlowLink.Direction, _ packet: Packet, as transit: Transit) {
        guard packet.length <= site.mtu, !loses(site.loss) else { return }
        guard site.link != nil, !isTesting else { return finish(transit) }
        if let time = site.link?.carry(packet.length, direction, at: now, using: &random) {
            transits.add(transit, at: time)
        }
    }

    private func finish(_ transit: Transit) {
        switch transit {
        case .leaving(let packet, let host, let site):
            guard let other = self.site(at: packet.destination.address), !loses(loss) else { return }
            other.uplinkBytes[packet.payload.kind, default: 0] += packet.length
            if isSeenAsWireGuard(packet), loses(wireGuardLoss[[site.index, other.index]] ?? 0) { return }
            cross(other, .down, packet, as: .entering(packet, from: host, other))
        case .entering(var packet, let host, let site):
            guard let index = site.router.receiver(at: packet.destination.port, from: packet.source, at: now),
                hosts[index].hasCarrier
            else { return }
            packet.destination = hosts[index].endpoint
            receive(packet, from: host, at: hosts[index])
        }
    }

    private func isSeenAsWireGuard(_ packet: Packet) -> Bool {
        guard case .wireGuard(let inner, _, _) = packet.payload else { return false }
        if case .probe = inner.payload { return mutant != .probesBesideTunnel }
        return true
    }

    private func loses(_ share: Double) -> Bool { share > 0 && Double.random(in: 0..<1, using: &random) < share }

    private func sendOnLink(_ packet: Packet, from host: Host, via address: AnyIPAddress) {
        packets += 1
        guard host.hasCarrier, let receiver = resolve(address, from: host),
            host.site.passes(packet, from: host, to: receiver)
        else { return }
        receive(packet, from: host, at: receiver)
    }

    // MARK: Into a machine

    private func receive(_ packet: Packet, from sender: Host, at host: Host) {
        let machine = host as? Machine
        if let meant = packet.readableDestination,
            machine?.claimedSubnets.contains(where: { $0.contains(meant) }) != true
        {
            leak(from: sender, to: machine?.name ?? "a stranger at \(host.address)")
        }
        guard let machine else { return }
        guard packet.destination.address == machine.address else {
            let back = machine.kernel.route(to: packet.source.address, typeOfService: packet.typeOfService)
            let isAsymmetric = back.map { $0.interfaceIndex != Kernel.Interface.underlay.rawValue } ?? false
            guard !isAsymmetric || !machine.hasStrictReversePath, admits(packet, sentBy: nil, at: machine) else {
                return
            }
            return accept(packet, on: machine, from: .underlay)
        }
        switch packet.payload {
        case .gossip(let bytes, let key):
            let datagram = OpenedDatagram(
                bytes: bytes, source: packet.source, key: key, destination: machine.address,
                interfaceIndex: Kernel.Interface.underlay.rawValue)
            arrivals.append((machine, .datagram(datagram)))
        case .keepalive(let beacon?): arrivals.append((machine, .beacon(beacon, from: packet.source)))
        case .vxlan(let inner):
            if admits(inner, sentBy: packet.source.address, at: machine) { accept(inner, on: machine, from: .vxlan) }
        case .wireGuard: decrypt(packet.payload, from: packet.source, on: machine)
        case .frame(let frame, let payload):
            guard let process = machine.process else { return }
            let action = process.frames.route(frame: frame.span.bytes, from: packet.source, at: now)
            carryOut(action, for: payload, frame: frame, on: machine)
        default: break
        }
    }

    private func admits(_ packet: Packet, sentBy sender: AnyIPAddress?, at machine: Machine) -> Bool {
        if mutant == .admitsByAddress, let peers = machine.process?.routing.goal?.input.peers,
            peers.contains(where: { $0.publicIP == sender ?? packet.source.address })
        {
            return true
        }
        return machine.kernel.admits(packet.source.address, sentBy: sender)
    }

    private func decrypt(_ payload: Packet.Payload, from source: Endpoint, on machine: Machine) {
        guard case .wireGuard(let packet, let sender, machine.wireGuardKey) = payload, !machine.dropsWireGuard,
            let peer = machine.kernel.entries?.wireGuardPeers.first(where: { $0.publicKey == sender })
        else { return }
        machine.kernel.sessions[sender]?.endpoint = source
        machine.kernel.sessions[sender]?.heardAt = now
        machine.kernel.sessions[sender]?.counters.received += UInt64(payload.length)
        if peer.subnets.contains(where: { $0.contains(packet.source.address) }) {
            accept(packet, on: machine, from: .wireGuard)
        }
    }

    /// The filter has let a packet for the overlay in.
    private func accept(_ packet: Packet, on machine: Machine, from interface: Kernel.Interface) {
        guard let subnet = machine.kernel.ownSubnet, subnet.contains(packet.destination.address) else { return }
        if interface != .underlay { machine.kernel.received += 1 }
        switch packet.payload {
        case .data: reached = machine
        case .probe(let probe) where !machine.dropsProbes:
            if let read = Probe(probe.bytes) { arrivals.append((machine, .input(.probe(read, from: packet.source)))) }
        case .kernelProbe(let probe) where packet.expires || machine.process == nil:
            let source = Endpoint(address: .v4(subnet.base), port: 0)
            var refusal = Packet(source: source, destination: packet.source, payload: .refusal(probe), transport: .icmp)
            refusal.typeOfService = packet.typeOfService
            send(refusal, from: machine)
        case .refusal(let probe):
            let answer = Routing.KernelAnswer(source: packet.source.address.v4, interfaceIndex: interface.rawValue)
            arrivals.append((machine, .input(.kernelAnswer(probe, answer))))
        default: break
        }
    }
}
