import Testing

extension Node {
    /// Makes the next feltd find a kernel without WireGuard, whatever this kernel has. The test needs `.noSanitizer`.
    func hideWireGuard() throws {
        let library = "\(lab.folder)/no-wireguard.so"
        if !fileExists(library) {
            try writeText(Self.misspelling, to: "\(library).c")
            try Command.mustRun(["gcc", "-shared", "-fPIC", "-o", library, "\(library).c"])
        }
        options.environment["LD_PRELOAD"] = library
    }

    /// Misspells WireGuard's netlink family and its kind of device, so that the kernel finds no such module.
    private static let misspelling = #"""
        #define _GNU_SOURCE
        #include <dlfcn.h>
        #include <linux/netlink.h>
        #include <string.h>
        #include <sys/socket.h>

        ssize_t sendto(int socket, const void *bytes, size_t count, int flags, __CONST_SOCKADDR_ARG to, socklen_t size) {
            const struct sockaddr_nl *kernel = (const void *)to.__sockaddr__;
            // IFLA_INFO_KIND is 1, and CTRL_ATTR_FAMILY_NAME 2.
            for (char name[] = "\1\0wireguard"; kernel && kernel->nl_family == AF_NETLINK && *name <= 2; ++*name) {
                char *found = memmem(bytes, count, name, sizeof name);
                if (found) found[2] = '-';
            }
            return ((typeof(sendto) *)dlsym(RTLD_NEXT, "sendto"))(socket, bytes, count, flags, to, size);
        }
        """#

    /// Starts feltd without a key file, and adds a pod. It creates a cluster, or joins that of a member by its token.
    func setUp(joining member: Node? = nil, _ backend: Backend? = nil, flags: [String] = []) async throws {
        try configure(joining: member, backend, flags: flags)
        try await bringUp()
        try addPod()
    }

    func configure(joining member: Node? = nil, _ backend: Backend? = nil, flags: [String] = []) throws {
        options.keyFile = nil
        options.backend = backend
        options.join = try member?.leasectl.must("token").lines ?? []
        options.extra = flags
    }

    /// Restarts feltd with another backend, or with none.
    func restart(naming backend: Backend?) async throws {
        options.backend = backend
        try await restart()
    }

    /// Expects that feltd exits with 64, and with these words in its message.
    func expectRefusal(saying words: String..., sourceLocation: SourceLocation = #_sourceLocation) throws {
        let run = try runFeltd(environment: options.environment)
        #expect(run.status == .exited(64), "\(run)", sourceLocation: sourceLocation)
        let message = run.errors.split(separator: "feltd: ").last ?? ""
        for word in words { #expect(message.contains(word), "\(run)", sourceLocation: sourceLocation) }
    }

    /// The names of the node's tunnel devices.
    func tunnels() throws -> [String] {
        try ["flannel.1", "flannel-wg"].filter { try KernelState.hasDevice($0, in: namespace) }
    }

    /// The codes of the problems and warnings that `status` shows here.
    func codes() throws -> [String] { try (leasectl.decode(["status"]) as Codes).codes ?? [] }

    /// The machines for which `status --all` shows this code.
    func machines(reporting code: String) throws -> [String] {
        let all: [Codes] = try leasectl.decode(["status", "--all"])
        return all.filter { $0.codes?.contains(code) == true }.map(\.node).sorted()
    }

    private struct Codes: Decodable {
        var node: String
        var codes: [String]?
    }
}

extension Lab {
    /// What the pods say to each other. ping repeats it, and takes at most 16 bytes.
    private static let secret = "card 4111-1111;"

    /// Like `expectUnreadable`, and a stranger who poses as the sender must not reach the receiver's pod.
    func expectEncrypted(
        from sender: Node, to receiver: Node, sourceLocation: SourceLocation = #_sourceLocation
    ) async throws {
        try await expectUnreadable(from: sender, to: receiver, sourceLocation: sourceLocation)
        let inside = try PacketTap(in: receiver.pods[0].namespace)
        try Stranger(beside: receiver).impersonate(sender, to: receiver.pods[0].address)
        // These packets follow the stranger's, which are then no longer under way.
        try await expectUnreadable(from: sender, to: receiver, sourceLocation: sourceLocation)
        #expect(Stranger.methods(at: inside) == [], sourceLocation: sourceLocation)
    }

    /// Expects that the pods of two nodes exchange packets which the switch cannot read.
    func expectUnreadable(
        from sender: Node, to receiver: Node, sourceLocation: SourceLocation = #_sourceLocation
    ) async throws {
        let wire = try PacketTap(in: fabric)
        try await waitUntil("\(receiver.name) answers \(sender.name)", tellSecret(sender, receiver)) { $0 }
        #expect(!wire.shows(Self.secret), "\(sender.name) to \(receiver.name)", sourceLocation: sourceLocation)
    }

    /// The control for `expectEncrypted`: waits until the switch reads the pods' packets, and a forged one arrives.
    func waitExposed(from sender: Node, to receiver: Node, by method: Stranger.Method = .vxlan) async throws {
        try await waitReadable(from: sender, to: receiver)
        let inside = try PacketTap(in: receiver.pods[0].namespace)
        try await waitUntil("\(method.rawValue) reaches the pod of \(receiver.name)") {
            try Stranger(beside: receiver).impersonate(sender, to: receiver.pods[0].address)
            return Stranger.methods(at: inside).contains(method) ? nil : "the packet"
        }
    }

    /// Waits until the switch reads what one node's pod sends to another's.
    func waitReadable(from sender: Node, to receiver: Node) async throws {
        try await waitUntil("the switch reads the pod of \(sender.name)", isReadable(from: sender, to: receiver)) { $0 }
    }

    /// Whether the switch can read the packets that one node's pod sends to another's now. They need not arrive.
    func isReadable(from sender: Node, to receiver: Node) throws -> Bool {
        let wire = try PacketTap(in: fabric)
        _ = try tellSecret(sender, receiver)
        return wire.shows(Self.secret)
    }

    /// Pings with the secret, in each family that the pods have.
    /// - Returns: whether all pings were answered.
    private func tellSecret(_ sender: Node, _ receiver: Node) throws -> Bool {
        let pattern = Self.secret.utf8.map { String($0, radix: 16) }.joined()
        let pings = try [receiver.pods[0].address, receiver.pods[0].ipv6].compactMap(\.self).map { address in
            try sender.pods[0].namespace.attempt(["ping", "-n", "-s", "999", "-p", pattern, "-c1", "-W1", address])
        }
        return pings.allSatisfy(\.succeeded)
    }

    /// A lab whose nodes have addresses of the Internet.
    static func onInternet(nodes count: Int) throws -> Lab {
        let lab = try Lab(nodes: count)
        for node in lab.nodes { try node.namespace.goPublic(as: node.index) }
        return lab
    }

    /// Puts a node into another subnet, behind a router without NAT.
    func moveBehindRouter(_ node: Node) throws {
        try fabric.ip("link set p-n\(node.index) nomaster", "addr add 192.168.51.254/24 dev p-n\(node.index)")
        try fabric.set("net/ipv4/ip_forward", to: "1")
        try node.namespace.ip(
            "addr flush dev eth0", "addr add 192.168.51.\(node.index)/24 dev eth0",
            "route add default via 192.168.51.254")
    }
}

extension NetworkNamespace {
    /// Gives eth0 an address of the Internet in place of the lab's private one.
    func goPublic(as number: Int) throws {
        try ip(
            "addr flush dev eth0", "addr add 203.0.113.\(number)/24 dev eth0",
            "route add default via 203.0.113.254")
    }
}
