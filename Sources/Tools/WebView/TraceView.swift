internal import Addressing
internal import ControlAPI
internal import Health

/// The answer in the trace box.
enum TraceView {
    static func html(_ trace: TraceResult, _ snapshot: ClusterSnapshot) -> String {
        guard let owner = trace.owner else {
            return error(trace.problem ?? "No lease contains \(trace.address).")
        }
        let row = snapshot.fleet().rows.first { $0.nodeID == owner.nodeID }
        let roundTrip = row?.roundTripMilliseconds
        var facts = [
            ("Subnet", "\(trace.prefix ?? AnyIPBlock(owner.subnet))"), ("Machine's address", "\(owner.publicIP)"),
        ]
        if let guest = trace.guest?.guestWords { facts.append(("Guest", guest)) }
        if let tunnel = owner.path?.tunnel { facts.append(("Tunnel", tunnel.rawValue)) }
        if let path = owner.path { facts.append(("Path", path.isProven ? path.details : path.pageWords)) }
        if let roundTrip { facts.append(("Round trip", milliseconds(roundTrip))) }
        if let peer = owner.wireGuard {
            let age = peer.handshakeSeconds.map { "handshake \($0) s ago" } ?? "no handshake yet"
            facts.append(("WireGuard", "\(age), \(peer.receivedBytes) bytes received, \(peer.sentBytes) sent"))
        }
        let list = facts.map { "<div><dt>\($0)</dt><dd>\($1.cut(64).html)</dd></div>" }.joined()
        let cause = owner.path?.message.map { owner.path?.fault == true ? error($0.cut(300)) : note($0.cut(300).html) }
        let access = trace.access.map { note("Access: \(quotingCode($0.words))") } ?? ""
        let port = trace.port.map { "<p class=\"port\($0.allowed ? "" : " problem")\">\(quotingCode($0.words))</p>" }
        let way =
            if owner.isSelf {
                "It is on this machine."
            } else if owner.path?.cause == .down {
                "The path to it is not tested."
            } else if owner.path?.kind == .missing {
                "There is no path to it."
            } else {
                "A packet leaves to \(owner.nextHop)."
            }
        return "<div class=\"result\"><p><b>\(trace.address)</b> belongs to <b>\(owner.node.cut(64).html)</b>, "
            + "which is \(owner.liveness.pageWords.html). \(way.html)</p>"
            + "\(port ?? "")<dl>\(list)</dl>\(cause ?? "")\(access)\(steps(trace))</div>"
    }

    /// Escapes a sentence, and sets its `quoted` parts as code.
    private static func quotingCode(_ text: String) -> String {
        text.cut(600).split(separator: "`", omittingEmptySubsequences: false).enumerated().map { index, part in
            index.isMultiple(of: 2) ? String(part).html : "<code>\(String(part).html)</code>"
        }.joined()
    }

    static func error(_ message: String) -> String { "<p class=\"result bad\">\(message.html)</p>" }

    private static func steps(_ trace: TraceResult) -> String {
        if let problem = trace.problem { return note(problem.cut(300).html) }
        guard !trace.steps.isEmpty else { return "" }
        let items = trace.steps.prefix(16).map { step in
            // A hollow shape marks a step that was not checked.
            let state: MachineRow.Health = !step.ok ? .down : step.actual == nil ? .unknown : .working
            var text =
                "<li>\(state.icon())<b>\(step.heading.html)</b> <code>\(step.expected.cut(200).html)</code>"
            if let actual = step.actual, actual != step.expected {
                text += "<span class=\"actual\">found: <code>\(actual.cut(200).html)</code></span>"
            }
            if let problem = step.problem {
                // Other steps may quote the kernel's "Network is unreachable".
                let words = step.name == "underlay" ? problem.inPageWords : problem
                text += "<span class=\"problem\">\(words.cut(300).html)</span>"
            }
            return text + "</li>"
        }
        return "<ol class=\"steps\">\(items.joined())</ol>"
            + note(
                "From feltd. <code>leasectl trace \(trace.address) --probe</code> checks the kernel and sends a "
                    + "packet.")
    }
}

/// A packet's way to an address, as far as feltd knows it.
struct TraceResult: Codable, Sendable {
    var address: AnyIPAddress
    /// The lease that contains the address. Nil if none does.
    var owner: LeaseInfo?
    /// The steps of the packet's route. Empty if the packet does not go through the overlay, or feltd did not answer.
    var steps: [TraceStep] = []
    var access: AccessVerdict?
    /// The verdict on the requested port. Nil unless a port was requested.
    var port: PortVerdict?
    /// The device or client that has the address.
    var guest: NameInfo?
    /// Why there is no owner or no step, in one sentence.
    var problem: String?

    /// - Parameter names: the containers' names. A machine counts before a container of the same name.
    init(_ text: String, in snapshot: ClusterSnapshot, names: [NameInfo] = []) throws(ControlError) {
        let address = try Self.address(of: text, in: snapshot, names)
        self.address = address
        guest = names.first { $0.guest != nil && $0.address == address }
        do {
            owner = try LeaseSelection(address: address.description).pick(from: snapshot.leases)
        } catch {
            problem = error.message
        }
    }

    private static func address(of text: String, in snapshot: ClusterSnapshot, _ names: [NameInfo]) throws(ControlError)
        -> AnyIPAddress
    {
        if let address = try? AnyIPAddress(parsing: text) { return address }
        do {
            return try TraceTarget.destination(of: text, among: snapshot.leases, ipv6: false) { name in
                let called = names.filter { $0.isCalled(name) }
                return called.isEmpty ? names.filter { $0.name == name.lowercased().replacing(".", with: "-") } : called
            }.address
        } catch  where error.code == .conflict {
            throw ControlError(.badRequest, error.message)
        } catch {
            throw ControlError(
                .badRequest,
                "\(quoted(String(text.prefix(64)))) is not an address, and no machine or container has that name; "
                    + "write one such as 10.244.7.9")
        }
    }

    /// The owner's subnet if the address is in it. Its machine's public address is reached without the overlay.
    var subnet: IPv4Block? { prefix == nil ? nil : owner?.subnet }

    /// The same in the address's family.
    var prefix: AnyIPBlock? { owner?.contains(address) == true ? owner?.block(in: address.family) : nil }

    /// - Parameter wanted: what the kernel should hold for the subnet.
    mutating func addSteps(
        _ wanted: Result<DataplaneInfo, ControlError>, port: TracedPort? = nil, in snapshot: ClusterSnapshot
    ) {
        guard let owner, let status = snapshot.status else { return }
        switch wanted {
        case .success(let wanted):
            access = wanted.access(to: owner, at: address)
            self.port = port.flatMap { wanted.verdict(on: $0, of: owner, at: address) }
            if let port, let device = status.guests?.device(at: address) {
                self.port = port.verdict(on: device)
            }
            let member = snapshot.members.first { $0.nodeID == owner.nodeID }
            steps =
                TraceSteps(
                    owner: owner, subnet: prefix ?? AnyIPBlock(owner.subnet), member: member, wanted: wanted,
                    kernel: status.dataplane
                ).all
        case .failure(let error): problem = "feltd does not tell the steps: \(error.message)"
        }
    }
}

/// The steps of a packet to a node's subnet. An entry counts as present unless feltd's status says that the kernel
/// refused it.
private struct TraceSteps {
    let owner: LeaseInfo
    let subnet: AnyIPBlock
    let member: MemberInfo?
    let wanted: DataplaneInfo
    let kernel: StatusInfo.Dataplane

    var all: [TraceStep] {
        guard !owner.isSelf else {
            return [.init("route", expected: "\(subnet) on a device of this machine", actual: nil)]
        }
        guard let (route, tunnel) = wanted.path(to: subnet) else {
            return [wanted.skippedStep(to: owner, actual: nil)]
        }
        let first = step("route", wanted.text(route), ["route \(route.subnet)", "device", "dataplane"])
        let neighbour = wanted.neighbours.first { $0.address == route.via }
        let entry = neighbour.flatMap { known in wanted.forwarding.first { $0.mac == known.mac } }
        let middle = tunnel.steps.compactMap { name -> TraceStep? in
            switch name {
            case "handshake": wanted.handshakeStep(to: owner)
            case "arp": onLink(route)
            case "neighbour":
                step(name, neighbour?.text ?? "none", neighbour.map { ["neighbour \($0.address)", "dataplane"] } ?? [])
            case "fdb": step(name, entry?.text ?? "none", entry.map { ["fdb \($0.mac)", "dataplane"] } ?? [])
            default: nil
            }
        }
        return [first] + middle + [underlay(to: wanted.nextHop(of: route, to: owner), needed: tunnel.outerSize(route))]
    }

    /// - Parameter subjects: how the status begins the names of refused entries.
    private func step(_ name: String, _ expected: String, _ subjects: [String]) -> TraceStep {
        let refusal = kernel.failures.first { note in
            subjects.contains { note.subject.rawValue == $0 || note.subject.rawValue.hasPrefix($0 + " ") }
        }
        if let refusal {
            return .init(name, expected: expected, actual: nil, problem: "the kernel refused it: \(refusal.message)")
        }
        // Without a refusal, a kernel that is not in sync is just being repaired.
        guard kernel.inSync || !kernel.failures.isEmpty else {
            return .init(name, expected: expected, actual: nil, problem: "feltd is just repairing the kernel")
        }
        return .init(name, expected: expected, actual: expected)
    }

    /// The kernel sends no ARP request before the first packet.
    private func onLink(_ route: DataplaneInfo.Route) -> TraceStep {
        .init(
            "neighbour", expected: "\(route.via?.description ?? "") answers ARP on \(wanted.underlay.name)", actual: nil
        )
    }

    private func underlay(to host: AnyIPAddress, needed: UInt32) -> TraceStep {
        let device = wanted.underlay
        let place = "\(host) dev \(device.name) src \(device.address), MTU"
        var actual = "\(place) \(device.mtu)"
        // The round trip to a node that does not answer is outdated.
        if owner.liveness == .alive, let roundTrip = member?.rttMilliseconds {
            actual += ", round trip \(milliseconds(roundTrip))"
        }
        let problem: String? =
            if device.mtu < needed {
                "\(device.name) carries at most \(device.mtu) bytes: large packets are lost"
            } else if owner.liveness != .alive {
                "\(owner.node) is \(owner.liveness.words): packets may not arrive"
            } else {
                nil
            }
        return .init("underlay", expected: "\(place) at least \(needed)", actual: actual, problem: problem)
    }
}
