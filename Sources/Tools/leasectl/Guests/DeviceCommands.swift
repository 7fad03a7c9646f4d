internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Dataplane
internal import LeaseLedger
internal import Terminal

struct DeviceCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "device", abstract: "Let containers reach a printer or another host on this machine's LAN.",
        discussion: """
            A device gets a name, and an address in this machine's subnet. So all sites can use the same LAN addresses.

            Example: leasectl device add printer 192.168.1.50 tcp/9100
            """,
        subcommands: [ListDevices.self, AddDevice.self, RemoveDevice.self, ResumeDevice.self],
        defaultSubcommand: ListDevices.self)
}

struct ListDevices: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "list", abstract: "Show this machine's devices.",
        discussion: "`leasectl names` shows those of all machines. Example: leasectl device list")
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let devices = try options.guests().devices
        try options.print(devices, name: \.name) { _ in
            Table(
                columns: ["NAME", "ADDRESS", "TARGET", "INTERFACE", "SERVICES", "CALLS", "STATE"],
                rows: devices.map { device in
                    let services = device.services.isEmpty ? "all" : device.services.joined(separator: ",")
                    return [
                        device.name, device.address?.description ?? "-", "\(device.target)",
                        device.followedInterface ?? device.interface,
                        services, device.calls ? "yes" : "no",
                        device.suspended ? "suspended" : device.state?.rawValue ?? "-",
                    ]
                })
        }
    }
}

struct AddDevice: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "add", abstract: "Add a device, or change it.",
        discussion: """
            The device needs no setup: it sees this machine's LAN address. Reserve its own address in the router's DHCP. \
            Allow rules treat it as a part of this machine. A changed device keeps its address.

            Example: leasectl device add printer 192.168.1.50 tcp/9100,icmp
            """)
    @OptionGroup var guest: GuestOptions
    @Flag(help: "Give it the rights of a container, too. It needs a route to the cluster through this machine.")
    var calls = false
    @Argument(help: "Its name in the cluster, such as printer.")
    var name: String
    @Argument(help: "Its IPv4 address on the LAN.")
    var address: String
    @Argument(help: ArgumentHelp("Such as tcp/9100,udp/161,icmp (default: all traffic).", valueName: "services"))
    var services: [String] = []

    func run() throws {
        var request = DeviceRequest(name: name, target: address)
        if let word = TypedServices.portMapping(in: services) {
            guest.note("\(quoted(word)) is taken as a range of ports; a device keeps its ports, and Felt maps none")
        }
        request.services = try TypedServices.parse(services)
        request.calls = calls
        request.dryRun = guest.dryRun
        let result = try guest.options.connect().call(ControlMethods.deviceAdd, request)
        let device = result.device
        try guest.options.print(device, names: [device.name]) { _ in
            guest.line(
                "\(result.change.fullName ?? device.name) is \(device.address?.description ?? "-"), and leads to \(device.words)"
            )
        }
        if let previous = result.former { guest.note("until now it led to \(previous.words)") }
        if result.change.state == .resumed { guest.note("until now it was suspended after a restore") }
        if calls, OtherFirewalls.hasFirewalld { try explainFirewalld(for: device) }
        try guest.finish(result.change)
    }

    private func explainFirewalld(for device: DeviceInfo) throws {
        guard let network = try guest.options.connect().call(ControlMethods.status).pool.network else { return }
        let rule = "rule family=ipv4 source address=\(device.target) destination address=\(network) accept"
        // A policy's name has at most 18 characters.
        let policy = "felt-" + device.target.networkBytes.map(\.hexadecimal).joined()
        let settings = ["--add-ingress-zone=ANY", "--add-egress-zone=ANY", "--add-rich-rule='\(rule)'"]
        let commands =
            ["--permanent --new-policy=\(policy)"] + settings.map { "--permanent --policy=\(policy) \($0)" }
            + ["--reload"]
        guest.note("for firewalld to pass its calls, run these commands once:")
        Console.complain(commands.map { "    sudo firewall-cmd \($0)\n" }.joined())
    }
}

struct RemoveDevice: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "remove", abstract: "Remove a device, and end its connections.",
        discussion: "Example: leasectl device remove printer")
    @OptionGroup var guest: GuestOptions
    @Argument(help: "The device's name.")
    var name: String

    func run() throws {
        let choice = GuestChoice(name: name, dryRun: guest.dryRun)
        let result = try guest.options.connect().call(ControlMethods.deviceRemove, choice)
        try guest.finish(result.change)
        try guest.options.print(result.device, names: [result.device.name]) { _ in
            guest.line("\(result.device.name) is removed; it led to \(result.device.words)")
        }
    }
}

struct ResumeDevice: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "resume", abstract: "Let a device back in that was suspended after a restore.",
        discussion: "A backup may hold devices that you have removed since. Example: leasectl device resume printer")
    @OptionGroup var guest: GuestOptions
    @Argument(help: "The device's name.")
    var name: String

    func run() throws { try guest.resume(name) }
}
