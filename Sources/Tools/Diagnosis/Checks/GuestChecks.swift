internal import Addressing
internal import ControlAPI
internal import Formats
internal import Health
internal import Problems

/// Why this machine's devices and clients are not reached.
enum GuestChecks {
    static func devices(_ facts: Facts) -> [Finding] {
        let silent = facts.evidence(of: Detectors.deviceSilent).map { device in
            Finding(
                .deviceSilent, subject: device.name,
                what: "\(device.title) does not answer on \(device.currentInterface.shown)",
                why: "It is off or unplugged, or DHCP has given it another address.",
                fix: .byHand(
                    """
                    turn it on, and reserve \(device.target) for it in the router. For another address, change \
                    that in: \(device.addition)
                    """))
        }
        let moved = facts.evidence(of: Detectors.deviceMoved).map { device in
            Finding(
                .deviceMoved, subject: device.name,
                what: "\(device.title) is no longer on the LAN of \(device.currentInterface.shown)",
                why:
                    "Felt does not send its packets through another interface, where the address may belong to another host.",
                fix: facts.devices[device.name] == .moved(isReachable: true)
                    ? .run(device.addition, note: "if that is still the same device")
                    : .byHand("bring that LAN back, or put its new address into: \(device.addition)"))
        }
        return moved + silent
    }

    static func blocked(_ facts: Facts) -> [Finding] {
        guard let block = facts.status?.guests?.block else { return [] }
        return facts.deviceObstacles.sorted { $0.key < $1.key }.map { name, obstacle in
            let (drop, packets) = (obstacle.drop, obstacle.isAnswer ? "the answers of" : "test packets to")
            return Finding(
                .deviceBlocked, subject: name,
                what: "\(drop.chain) drops \(packets) the device \(name) at \(obstacle.call): \(drop.words)",
                why: "Containers reach the device only at the ports that this firewall passes both ways.",
                fix: drop.remedy(forDevicesIn: "\(block)"))
        }
    }

    static func forwarding(_ facts: Facts) -> [Finding] {
        Set(facts.evidence(of: Detectors.deviceUnforwarded).map(\.currentInterface)).sorted().map { interface in
            let setting = "net/ipv4/conf/\(interface)/forwarding=1".asShellWord
            return Finding(
                .deviceUnforwarded, subject: interface, what: "forwarding is off on \(interface.shown)",
                why: "The kernel drops the answers of the devices there. With forwarding on, this machine also routes "
                    + "for the other hosts of that LAN, unless your firewall prevents it.",
                fix: .run(
                    "sysctl -w \(setting)",
                    note: """
                        the machine then routes for other hosts on that interface; also change the network manager \
                        or sysctl.d file that turns it off
                        """))
        }
    }

    static func addresses(_ facts: Facts) -> [Finding] {
        guard let guests = facts.status?.guests else { return [] }
        let all = guests.devices.map { ($0.name, $0.address) } + guests.clients.map { ($0.name, $0.address) }
        return facts.evidence(of: Detectors.guestAddressTaken).compactMap { address in
            all.first { $0.1 == address }.map { name, _ in
                let container = facts.containers.first { $0.address == address }?.name ?? name
                let isUnnamed = [name, "\(address)"].contains(container)
                let title = isUnnamed ? "a container" : "the container \(container.shown)"
                return Finding(
                    .guestAddressTaken, subject: name,
                    what: "\(title) has \(address), the address of the guest \(name)",
                    why: "Other machines reach only the guest, and this machine's containers either of the two.",
                    fix: .byHand(
                        """
                        run leasectl network for its runtime, and give the container an address outside \
                        \(guests.block?.description ?? "the guests' block")
                        """))
            }
        }
    }

    static func clients(_ facts: Facts) -> [Finding] {
        facts.evidence(of: Detectors.clientOutdated).map { name in
            Finding(
                .clientOutdated, subject: name, what: "the client \(name) needs a new configuration",
                why: "This machine has another subnet, identity or --client-port than when the client was added.",
                fix: .run(
                    "\(.leasectl) client remove \(name) && \(.leasectl) client add \(name)",
                    note: "with its previous options; import the printed configuration in its app"))
        }
    }

    static func suspended(_ facts: Facts) -> [Finding] {
        guard let guests = facts.status?.guests else { return [] }
        let devices = guests.devices.map { ("device", $0.name, "leads to \($0.words)") }
        let clients = guests.clients.map { ("client", $0.name, "has the key \($0.publicKey)") }
        let names = facts.evidence(of: Detectors.guestSuspended)
        return (devices + clients).filter { names.contains($0.1) }.map { kind, name, details in
            Finding(
                .guestSuspended, subject: name, what: "the \(kind) \(name) is suspended",
                why:
                    "It comes from a backup, and a guest was removed or changed after that was made. This one \(details).",
                fix: .run(
                    "\(.leasectl) \(kind) resume \(name)",
                    note: "only if you still want it like that; otherwise: \(.leasectl) \(kind) remove \(name)"))
        }
    }

    static func problem(_ facts: Facts) -> Finding? {
        guard let problem = facts.evidence(of: Detectors.guestsUnserved).first else { return nil }
        return Finding(
            .guestsUnserved, what: problem,
            why: "This machine may not serve the devices and clients that you expect.",
            fix: .byHand("do that, and restart feltd"))
    }
}

extension DeviceInfo {
    fileprivate var title: String { "the device \(name) (\(target))" }
    /// `command`, for the operator's shell.
    fileprivate var addition: Wording { "\(.leasectl)\(command.drop { $0 != " " })" }
}
