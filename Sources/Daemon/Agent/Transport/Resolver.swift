package import Addressing
internal import Glibc

/// Resolves host names on a separate thread, because a resolver may take long.
package enum Resolver {
    /// The addresses of `host`, at most 16. Empty if the name is unknown, or cannot be resolved now.
    package static func resolve(_ host: HostPort, defaultPort: UInt16) async -> [Endpoint] {
        let port = host.port ?? defaultPort
        if let address = try? AnyIPAddress(parsing: host.host) { return [Endpoint(address: address, port: port)] }
        return await withCheckedContinuation { continuation in
            let isStarted = Threads.startIfPossible { continuation.resume(returning: lookUp(host.host, port)) }
            if !isStarted { continuation.resume(returning: []) }
        }
    }

    private static func lookUp(_ name: String, _ port: UInt16) -> [Endpoint] {
        var hints = addrinfo()
        hints.ai_family = AF_UNSPEC
        hints.ai_socktype = Int32(SOCK_DGRAM.rawValue)
        var first: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(name, nil, &hints, &first) == 0, let first else { return [] }
        defer { freeaddrinfo(first) }
        var found: [Endpoint] = []
        for entry in sequence(first: first, next: { $0.pointee.ai_next }) {
            let bytes = UnsafeRawBufferPointer(start: entry.pointee.ai_addr, count: Int(entry.pointee.ai_addrlen))
            guard let address = SocketAddress(bytes: bytes).endpoint?.address else { continue }
            let endpoint = Endpoint(address: address, port: port)
            if !found.contains(endpoint), found.count < 16 { found.append(endpoint) }
        }
        return found
    }
}
