internal import Addressing
package import Dataplane
internal import Formats
internal import LeaseLedger
internal import LeaseStore
internal import POSIX

/// The file `guests` beside the database: one JSON document with a format number. It holds no secret.
package struct GuestsFile {
    package enum Failure: Error, CustomStringConvertible {
        case unreadable(path: String, reason: String)
        case unwritable(path: String, reason: String)

        package var description: String {
            switch self {
            case .unreadable(let path, let reason):
                "\(path.shown) cannot be read: \(reason); restore it, or move it away and add the devices and clients again"
            case .unwritable(let path, let reason): "\(path.shown) cannot be written: \(reason); nothing has changed"
            }
        }
    }

    private struct Header: Decodable {
        var format: Int
    }

    private struct Contents: Codable {
        var format: Int
        var devices: [Device]
        var clients: [Client]
        var mark: UInt64?
        var formerMarks: [UInt64]?
        var suspended: [String]?
        var vacancies: [Vacancy]?
    }

    private struct Vacancy: Codable {
        var name: String
        var host: UInt32
    }

    private struct Device: Codable {
        var name: String
        var host: UInt32
        var target: String
        var interface: String
        var gateway: String?
        var services: [String]
        var calls: Bool
    }

    private struct Client: Codable {
        var name: String
        var host: UInt32
        var publicKey: String
        var dns: String?
        var subnet: String
        var machineKey: String
        var port: UInt16?
    }

    private struct Damage: Error, CustomStringConvertible {
        let description: String
    }

    private static let format = 1
    package let path: String

    package init(besideDatabase database: String) { path = StateDirectory(ofDatabase: database)[.guests] }

    /// - Throws: if any part cannot be understood. A guest that was read in part could lose its limits.
    package func read() throws -> Guests {
        guard Files.exists(path) else { return Guests() }
        do {
            let bytes = try Files.read(path)
            let format = try JSONLine.decode(Header.self, from: bytes).format
            guard format == Self.format else { throw Damage(description: "format \(format) is another release's") }
            let contents = try JSONLine.decode(Contents.self, from: bytes)
            var guests = Guests()
            guests.devices = try contents.devices.map(Self.device)
            guests.clients = try contents.clients.map(Self.client)
            guests.edition = GuestEdition(marks: (contents.formerMarks ?? [0]) + [contents.mark ?? 0])
            guests.suspended = Set(try (contents.suspended ?? []).map { try Self.parsed($0, Guests.name) })
            guests.vacancies = (contents.vacancies ?? []).map { Guests.Vacancy(name: $0.name, host: $0.host) }
            guard Set(guests.hosts).count == guests.hosts.count else {
                throw Damage(description: "a host is there twice")
            }
            return guests
        } catch {
            throw Failure.unreadable(path: path, reason: JSONLine.explain(error))
        }
    }

    /// Replaces the file atomically: after a power cut it holds either the previous guests or the new ones.
    package func write(_ guests: Guests) throws {
        let devices = guests.devices.map {
            Device(
                name: $0.name, host: $0.host, target: "\($0.link.target)", interface: $0.link.interface,
                gateway: $0.link.gateway?.description, services: $0.services.map(\.description), calls: $0.calls)
        }
        let clients = guests.clients.map {
            Client(
                name: $0.name, host: $0.host, publicKey: ClientKey.text(ofPublic: $0.publicKey),
                dns: $0.resolver?.description, subnet: "\($0.subnet)",
                machineKey: ClientKey.text(ofPublic: $0.machineKey), port: $0.port)
        }
        let contents = Contents(
            format: Self.format, devices: devices, clients: clients, mark: guests.edition.mark,
            formerMarks: guests.edition.marks.dropLast(), suspended: guests.suspended.sorted(),
            vacancies: guests.vacancies.map { Vacancy(name: $0.name, host: $0.host) })
        let text = try JSONValue(encoding: contents).pretty
        do { try Files.write(Array((text + "\n").utf8), to: path) } catch {
            throw Failure.unwritable(path: path, reason: error.reason)
        }
    }

    private static func device(_ stored: Device) throws -> Guests.Device {
        let services = try stored.services.map { try parsed($0, AllowRule.Service.init(parsing:)) }
        let link = DeviceLink(
            target: try IPv4Address(parsing: stored.target), interface: try parsed(stored.interface, interface),
            gateway: try stored.gateway.map { try IPv4Address(parsing: $0) })
        return Guests.Device(
            name: try parsed(stored.name, Guests.name), host: stored.host, link: link, services: services,
            calls: stored.calls)
    }

    private static func client(_ stored: Client) throws -> Guests.Client {
        Guests.Client(
            name: try parsed(stored.name, Guests.name), host: stored.host,
            publicKey: try parsed(stored.publicKey, ClientKey.bytes),
            resolver: try stored.dns.map { try IPv4Address(parsing: $0) },
            subnet: try IPv4Block(parsing: stored.subnet),
            machineKey: try parsed(stored.machineKey, ClientKey.bytes), port: stored.port)
    }

    private static func interface(_ text: String) -> String? { (1...15).contains(text.utf8.count) ? text : nil }

    private static func parsed<Value>(_ text: String, _ parse: (String) -> Value?) throws -> Value {
        guard let value = parse(text) else { throw Damage(description: "\(quoted(text)) is not understood") }
        return value
    }
}
