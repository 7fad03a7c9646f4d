internal import Addressing
internal import ControlAPI
internal import Dataplane
internal import Glibc
internal import Inspection
internal import Netlink

/// What doctor finds when it looks for one of this machine's devices on its LAN.
enum DeviceState: Equatable, Sendable {
    case answers
    /// It does not answer ARP, which even a device that ignores pings must do.
    case silent
    /// The machine no longer reaches it the way it did. `isReachable`: it could be added again as it is.
    case moved(isReachable: Bool)
    /// Why doctor cannot tell.
    case unknown(String)

    /// The kernel gives up on a neighbour after three requests, one a second.
    private static let timeout = Duration.milliseconds(3_500)
    /// So many pings are waited for, one after the other.
    private static let maxPings = 8

    /// - Returns: the state of each device, by its name.
    static func survey(_ devices: [DeviceInfo], outside network: IPv4Block) -> [String: DeviceState] {
        var states: [String: DeviceState] = [:]
        var neighbours: [String: DeviceLink] = [:]
        var pings = 0
        for device in devices {
            guard let target = try? IPv4Address(parsing: device.target) else { continue }
            let link = try? DeviceLink(to: target, outside: network)
            if link?.interface != device.interface || link?.gateway?.description != device.gateway {
                states[device.name] = .moved(isReachable: link != nil)
            } else if device.gateway == nil {
                neighbours[device.name] = link
            } else {
                pings += 1
                let answers = pings <= maxPings && EchoProbe.run(to: .v4(target), limit: 1).ok
                states[device.name] = answers ? .answers : .unknown("it is behind a router, and answers no ping")
            }
        }
        do {
            states.merge(try ask(neighbours)) { $1 }
        } catch {
            for name in neighbours.keys { states[name] = .unknown("\(error); run leasectl as root") }
        }
        return states
    }

    private static func ask(_ links: [String: DeviceLink]) throws -> [String: DeviceState] {
        guard !links.isEmpty else { return [:] }
        var socket = try NetlinkSocket()
        func entry(_ link: DeviceLink) throws -> Neighbour? {
            guard let index = try socket.link(named: link.interface)?.index else { return nil }
            return try socket.neighbours(of: index) { $0.address == .v4(link.target) }.first
        }
        for link in links.values {
            // The kernel would go on trusting an entry that it has, for up to a minute.
            guard let known = try entry(link), known.mac != nil, !known.isPermanent else {
                TestPacket.send(to: link.target)
                continue
            }
            if let failure = try socket.commit([.putNeighbour(known)]).first { throw DoctorFailure(failure.reason) }
        }
        usleep(UInt32(timeout / .microseconds(1)))
        return try links.mapValues { link in
            guard let found = try entry(link) else { return .silent }
            if found.isPermanent { return .unknown("it has a permanent ARP entry") }
            return found.isUnresponsive ? .silent : .answers
        }
    }
}
