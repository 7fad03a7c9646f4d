package import Addressing
internal import ControlAPI
package import Dataplane
internal import Glibc
package import Netlink

/// Groups the kernel's tracked flows and denials into the connections between this machine and others.
package struct ConnectionList {
    /// The ends of a connection, as the receiver's allow rules see them.
    fileprivate struct Ends: Hashable {
        let from: AnyIPAddress
        let to: AnyIPAddress
        let protocolNumber: UInt8
        let port: UInt16?
    }

    /// What the list keeps of a flow, or of all flows with the same ends and state.
    package struct Sample {
        fileprivate let ends: Ends
        fileprivate let state: ConnectionInfo.State
        fileprivate var count: UInt64 = 1
        fileprivate var lastSeconds: Int
        fileprivate var bytes: UInt64?
    }

    private let book: AddressBook
    private let probePorts: Set<UInt16>
    private let timeouts: FlowTimeouts
    private var groups: [ConnectionInfo.State: [Ends: Sample]] = [:]

    /// - Parameter probePorts: the members' ports for gossip, which their probes use too.
    package init(_ book: AddressBook, probePorts: Set<UInt16>, timeouts: FlowTimeouts) {
        self.book = book
        self.probePorts = probePorts
        self.timeouts = timeouts
    }

    /// Returns nil for a flow that does not run between this machine and another, and for Felt's own probes.
    package func sample(of flow: TrackedFlow) -> Sample? {
        let ends: Ends
        if book.owner(of: flow.request.destination)?.isSelf == true, isOfPeer(flow.request.source) {
            // The allow rules judge a packet before a runtime forwards a published port.
            ends = Ends(
                from: flow.request.source, to: flow.request.destination, protocolNumber: flow.protocolNumber,
                port: flow.request.destinationPort)
        } else if book.owner(of: flow.reply.source)?.isSelf == false, !isOfPeer(flow.reply.destination) {
            // The peer sees the packet after this machine has translated it.
            ends = Ends(
                from: flow.reply.destination, to: flow.reply.source, protocolNumber: flow.protocolNumber,
                port: flow.reply.sourcePort)
        } else {
            return nil
        }
        let age = timeouts.secondsSinceLastPacket(of: flow)
        guard !isProbe(ends), !isTestCall(ends) || flow.isAssured && age == 0 else { return nil }
        guard flow.isAnswered || !isHopTest(ends) else { return nil }
        return Sample(ends: ends, state: flow.isAnswered ? .open : .unanswered, lastSeconds: age, bytes: flow.bytes)
    }

    package mutating func add(_ sample: Sample) {
        var sum = sample
        if let known = groups[sample.state]?[sample.ends] {
            sum.count &+= known.count
            sum.lastSeconds = min(sample.lastSeconds, known.lastSeconds)
            if let bytes = known.bytes { sum.bytes = bytes &+ (sample.bytes ?? 0) }
        }
        groups[sample.state, default: [:]][sample.ends] = sum
    }

    package mutating func add(_ denial: Denials.Entry) {
        let ends = Ends(
            from: denial.source, to: denial.destination, protocolNumber: denial.protocolNumber, port: denial.port)
        guard !isTestCall(ends) else { return }
        add(Sample(ends: ends, state: .denied, count: denial.packets, lastSeconds: Int(denial.age.components.seconds)))
    }

    private func isOfPeer(_ address: AnyIPAddress) -> Bool { book.machine(at: address)?.isSelf == false }

    private func isProbe(_ ends: Ends) -> Bool {
        if ends.port == TestTraffic.port { return true }
        guard book.isOfMachine(ends.to) else { return false }
        // feltd probes the machines' own addresses, and doctor pings them.
        let isFromFeltd = ends.protocolNumber == IPPROTO_UDP && ends.port.map(probePorts.contains) == true
        return isFromFeltd || Self.name(ofProtocol: ends.protocolNumber) == "icmp"
    }

    /// Whether doctor may have sent this ping. It goes to a peer's first container, and expires at the peer.
    private func isHopTest(_ ends: Ends) -> Bool {
        guard Self.name(ofProtocol: ends.protocolNumber) == "icmp", book.isOfMachine(ends.from) else { return false }
        return book.owner(of: ends.to)?.subnet.base.advanced(by: 2) == ends.to.v4
    }

    /// Whether the source is the address from which a machine tests the ports of its peers' containers.
    private func isTestCall(_ ends: Ends) -> Bool {
        // A machine without an IPv4 address of its own may use that address for all its packets.
        guard let lease = book.owner(of: ends.from), lease.publicIP.family == .v4 else { return false }
        return ends.from == .v4(lease.subnet.testCaller) && book.isOfMachine(ends.from)
    }

    /// Returns the connections with an end among these addresses, sorted by name.
    package func connections(of isSelected: (AnyIPAddress) -> Bool = { _ in true }) -> [ConnectionInfo] {
        let denied = groups[.denied] ?? [:]
        // The kernel still tracks a connection whose rule was removed.
        let samples = groups.values.flatMap(\.values).filter { $0.state == .denied || denied[$0.ends] == nil }
        let addresses = Set(samples.lazy.flatMap { [$0.ends.from, $0.ends.to] })
        let names = Dictionary(uniqueKeysWithValues: addresses.map { ($0, book.name(of: $0)) })
        let ordered = addresses.sorted { (names[$0] ?? "", $0) < (names[$1] ?? "", $1) }
        let places = Dictionary(uniqueKeysWithValues: zip(ordered, 0...))
        let selected = addresses.filter(isSelected)
        func place(of sample: Sample) -> (Int, Int, UInt8, UInt16, Int) {
            let ends = sample.ends
            let state = sample.state == .open ? 0 : 1
            return (places[ends.from] ?? 0, places[ends.to] ?? 0, ends.protocolNumber, ends.port ?? 0, state)
        }
        let shown = samples.filter { selected.contains($0.ends.from) || selected.contains($0.ends.to) }
        return shown.map { (place: place(of: $0), sample: $0) }.sorted { $0.place < $1.place }.map { _, sample in
            let ends = sample.ends
            return ConnectionInfo(
                from: names[ends.from] ?? "", to: names[ends.to] ?? "", fromAddress: ends.from, toAddress: ends.to,
                fromNode: book.machine(at: ends.from)?.node, toNode: book.machine(at: ends.to)?.node,
                protocol: Self.name(ofProtocol: ends.protocolNumber), port: ends.port, state: sample.state,
                count: sample.count, lastSeconds: sample.lastSeconds, bytes: sample.bytes)
        }
    }

    private static func name(ofProtocol number: UInt8) -> String {
        switch Int(number) {
        case IPPROTO_TCP: "tcp"
        case IPPROTO_UDP: "udp"
        case IPPROTO_SCTP: "sctp"
        case IPPROTO_ICMP, IPPROTO_ICMPV6: "icmp"
        default: "\(number)"
        }
    }
}
