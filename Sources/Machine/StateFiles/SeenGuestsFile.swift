internal import Addressing
package import Dataplane
internal import Glibc
internal import LeaseStore
internal import POSIX

/// The file `guests-seen` beside the database. It exists while the machine has guests, so it shows that `guests` has been
/// deleted.
///
/// One line for each device: target, router or "-", stored interface, MAC address, and where that has answered last. A lost
/// line is learnt again on the stored interface.
package struct SeenGuestsFile {
    package let path: String

    package init(besideDatabase database: String) { path = StateDirectory(ofDatabase: database)[.seenGuests] }

    package var exists: Bool { Files.exists(path) }

    package func read() -> [DeviceLink: DeviceTracker.Memory] {
        var memories: [DeviceLink: DeviceTracker.Memory] = [:]
        for line in String(decoding: (try? Files.read(path)) ?? [], as: UTF8.self).split(separator: "\n") {
            let words = line.split(separator: " ").map { String($0) }
            guard words.count >= 5, let target = try? IPv4Address(parsing: words[0]),
                let mac = try? MACAddress(parsing: words[3])
            else { continue }
            let link = DeviceLink(target: target, interface: words[2], gateway: try? IPv4Address(parsing: words[1]))
            memories[link] = DeviceTracker.Memory(mac: mac, interface: words[4])
        }
        return memories
    }

    package func write(_ memories: [DeviceLink: DeviceTracker.Memory]) throws {
        let lines = memories.map { link, memory in
            "\(link.target) \(link.gateway?.description ?? "-") \(link.interface) \(memory.mac) \(memory.interface)\n"
        }
        try Files.write(Array(lines.sorted().joined().utf8), to: path)
    }

    package func remove() { unlink(path) }
}
