internal import Addressing
internal import ControlAPI
internal import Glibc
internal import Inspection
internal import Netlink
internal import POSIX
internal import Synchronization
internal import Terminal

/// The names that one address of a running container has.
struct NamedAddress {
    var address: String
    var names: [String]
    /// The container's first process, if this process can see it.
    var process: Int64?
    /// Whether the container is unhealthy, and keeps only its allow rules.
    var isWithheld = false
    /// Whether the container also answers for every name below its own.
    var hasSubdomains = false
    /// Whether the container is a replica.
    var isShared = false
    /// The container's own name, then its Compose project and service if it has them. Empty for other runtimes.
    var origin: [String] = []
    /// All addresses of the container, on all of its networks.
    var siblings: [AnyIPAddress] = []

    static func isRunning(_ process: Int64) -> Bool { Files.exists("/proc/\(process)") }
}

extension [NamedAddress] {
    /// For runtimes that describe each interface by itself, or that repeat the addresses which a container claims.
    func withSiblingsFromKernel() -> Self {
        let containers = ContainerAddresses.read()
        return map { named in
            var named = named
            let address = try? AnyIPAddress(parsing: named.address)
            named.siblings = containers.first { address.map($0.contains) == true }?.sorted() ?? []
            return named
        }
    }
}

/// The running containers of a runtime.
struct NameListing {
    var addresses: [NamedAddress]
    /// Whether a container may still get an address without an event.
    var isPending = false
    /// Whether a container may lose or regain its names at any time without an event.
    var changesSilently = false
}

/// A container runtime, as far as names are concerned.
protocol NameSource {
    func subscribe() throws -> Subscription
    func list() throws -> NameListing
}

/// Picks the events that matter from those of a runtime that cannot leave the others out.
protocol EventFilter {
    /// When `findsChange` must be called even without output.
    var deadline: ContinuousClock.Instant? { get }
    /// Reads the runtime's next output.
    /// - Returns: whether its containers must be listed again.
    func findsChange(in output: [UInt8]) -> Bool
}

/// A descriptor that has something to read whenever a runtime's containers may have changed.
final class Subscription {
    /// The program that prints the events. It must end with this process.
    private static let child = Atomic<pid_t>(0)

    private let descriptor: Descriptor
    private var veths: VethWatch? = try? VethWatch()
    private let filter: (any EventFilter)?
    private var buffer = [UInt8](repeating: 0, count: 256 << 10)

    init(_ descriptor: consuming Descriptor, filter: (any EventFilter)? = nil) {
        self.descriptor = descriptor
        self.filter = filter
    }

    /// Follows a program's output.
    convenience init(running arguments: [String], filter: (any EventFilter)? = nil) throws {
        var ends: [Int32] = [-1, -1]
        try systemCall("pipe") { Int(pipe(&ends)) }
        defer { close(ends[1]) }
        self.init(Descriptor(owning: ends[0]), filter: filter)
        let nothing = try Descriptor(opening: "/dev/null", flags: O_RDWR)
        let child = try spawn(
            arguments, input: nothing.number, output: ends[1], errors: nothing.number, hasOwnGroup: false)
        Self.child.store(child, ordering: .relaxed)
    }

    deinit { Self.endChild() }

    /// Safe in a signal handler.
    static func endChild() {
        let process = child.exchange(0, ordering: .relaxed)
        guard process > 0 else { return }
        kill(process, SIGKILL)
        waitpid(process, nil, 0)
    }

    /// - Parameter onChange: called at once for each event, and whenever a container is about to start.
    /// - Returns: whether there were events. Nil if the runtime has ended the subscription.
    func wait(atMost limit: Duration, onChange: () -> Void) -> Bool? {
        let end = ContinuousClock.now + limit
        while ContinuousClock.now < end {
            guard let hasEvents = readEvents(until: min(end, filter?.deadline ?? end), onChange) else { return nil }
            guard hasEvents else { continue }
            // One start causes several events.
            usleep(50_000)
            _ = readEvents(until: .now, onChange)
            return true
        }
        return false
    }

    /// Polls for events once. Works like `wait`, but returns as soon as there is anything to read.
    private func readEvents(until end: ContinuousClock.Instant, _ onChange: () -> Void) -> Bool? {
        var waited = [descriptor.number, veths?.number ?? -1].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
        let milliseconds = ((end - .now) / Duration.milliseconds(1)).rounded(.up)
        poll(&waited, 2, Int32(max(0, milliseconds)))
        if waited[1].revents != 0 {
            _ = veths?.consumeArrivals()
            onChange()
        }
        var output: [UInt8] = []
        if waited[0].revents != 0 {
            let count = buffer.withUnsafeMutableBytes { read(descriptor.number, $0.baseAddress, $0.count) }
            guard count > 0 else { return nil }
            output = Array(buffer.prefix(count))
        }
        let hasEvents = filter?.findsChange(in: output) ?? !output.isEmpty
        if hasEvents { onChange() }
        return hasEvents
    }
}

/// Keeps a file in names.d equal to a runtime's containers.
///
/// An event only triggers a complete listing, so a missed event leaves nothing behind. While the runtime does not
/// answer, its containers may still run. So they keep their names, unless their process has ended.
final class NameWatcher {
    private let runtime: String
    private let source: any NameSource
    private let file: WatcherFile
    private var reported: String?

    private static let period = Duration.seconds(30)
    /// How long after an event a container may still wait for DHCP.
    private static let timeout = Duration.seconds(60)

    init(_ runtime: String, source: any NameSource, runDirectory: String) {
        self.runtime = runtime
        self.source = source
        file = WatcherFile(of: runtime, runDirectory: runDirectory)
    }

    func run() throws {
        try file.lock()
        for number in [SIGTERM, SIGINT] {
            signal(number) { _ in
                Subscription.endChild()
                _exit(0)
            }
        }
        while true {
            if !isStopped { try follow() }
            file.dropEnded()
            sleep(1)
        }
    }

    /// Whether a connection would make systemd start a daemon that the administrator has stopped.
    private var isStopped: Bool {
        guard ["docker", "incus", "lxd"].contains(runtime) else { return false }
        let states = systemctl("is-active", "\(runtime).socket", "\(runtime).service")
        return states.first == "active" && states.last != "active"
    }

    /// Publishes until the subscription ends. A runtime that offers no events is listed once.
    private func follow() throws {
        let events = try? source.subscribe()
        var lastEvent = ContinuousClock.now
        while true {
            let age = ContinuousClock.now - lastEvent
            var pause = Self.period
            do {
                // A listing can be ahead of the runtime's state, or of the subscription. So each is repeated once.
                let listing = try list()
                try file.publish(listing.addresses)
                if listing.changesSilently { pause = .seconds(3) }
                if age < .milliseconds(500) || listing.isPending && age < Self.timeout { pause = .milliseconds(500) }
                reported = nil
            } catch let error as ControlError where error.code == .notFound {
                throw error
            } catch {
                if reported != "\(error)" {
                    Console.note("\(error); running containers keep their names, trying again")
                }
                reported = "\(error)"
                pause = .seconds(1)
                file.dropEnded()
            }
            // A listing waits for a container that restarts, which would find its previous address under its name.
            guard let hasEvents = events?.wait(atMost: pause, onChange: file.dropEnded), !isStopped else { return }
            if hasEvents { lastEvent = .now }
        }
    }

    /// Keeps dropping the containers that end, because a runtime can take long to answer.
    private func list() throws -> NameListing {
        let dropping = Task.detached { [file] in
            while (try? await Task.sleep(for: .milliseconds(500))) != nil { file.dropEnded() }
        }
        defer { dropping.cancel() }
        return try source.list()
    }
}
