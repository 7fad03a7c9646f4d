internal import Addressing
internal import ControlAPI
internal import StateFiles

/// Programs that print a name's addresses as getaddrinfo(3) returns them, one for each C library. They are static, so
/// they also run in containers.
struct Resolvers {
    let programs: [String]

    init(in lab: Lab) throws {
        let source = #"""
            #include <arpa/inet.h>
            #include <netdb.h>
            #include <stdio.h>
            int main(int count, char **words) {
                struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
                int error = getaddrinfo(words[1], 0, &hints, &found);
                if (error) return puts(error == EAI_NONAME ? "unknown" : "no answer") < 0;
                for (; found; found = found->ai_next) puts(inet_ntoa(((struct sockaddr_in *)found->ai_addr)->sin_addr));
            }
            """#
        try writeText(source, to: "\(lab.folder)/resolve.c")
        try makeFolder("\(lab.folder)/resolvers")
        programs = try ["gcc", "musl-gcc"].map { compiler in
            let program = "\(lab.folder)/resolvers/\(compiler)"
            try Command.mustRun([compiler, "-static", "-o", program, "\(lab.folder)/resolve.c"])
            return program
        }
        try writeText(Lab.resolvConf, to: "\(lab.folder)/resolvers/resolv.conf", mode: 0o644)
    }

    /// Waits until both give these addresses. No addresses: the name does not exist.
    func expect(_ name: String, _ addresses: [String], run: ([String]) throws -> Command) async throws {
        for program in programs {
            try await waitUntil("\(name) is \(addresses)", run([program, name])) {
                $0.lines.sorted() == (addresses.isEmpty ? ["unknown"] : addresses.sorted())
            }
        }
    }

    /// The same in a namespace, with the lab's DNS server in resolv.conf.
    func expect(_ name: String, _ addresses: [String], in space: NetworkNamespace) async throws {
        // `ip netns exec` makes a mount namespace.
        let script = #"mount --bind "${0%/*}/resolv.conf" /etc/resolv.conf && exec "$0" "$1""#
        try await expect(name, addresses) { try space.attempt(["sh", "-c", script] + $0) }
    }
}

extension Lab {
    static let resolvConf = "nameserver 192.168.50.254\noptions timeout:1 attempts:1\n"
    /// What the lab's DNS server answers for every name, also for a name that should not have reached it.
    static let outsideAddress = "192.0.2.1"

    func startDNS() throws -> BackgroundProcess {
        let options = ["-k", "-C", "/dev/null", "--pid-file=", "--no-resolv", "--no-hosts", "--local=/#/"]
        return try BackgroundProcess(
            fabric.inside(["dnsmasq", "--address=/#/\(Self.outsideAddress)"] + options), log: "\(folder)/dns.log")
    }
}

extension Node {
    /// As in felt-dns.service, root keeps only the capabilities to become another user.
    /// - Parameter wrapper: the words of a command that runs the server.
    func serveNames(through wrapper: [String] = []) throws -> BackgroundProcess {
        let confined = wrapper + ["setpriv", "--bounding-set=-all,+setuid,+setgid"]
        return try BackgroundProcess(
            namespace.inside(confined + [Binaries.path("leasectl"), "--socket", leasectl.socket, "names", "serve"]),
            log: "\(folder)/names.log")
    }

    /// Gives names to an address of the node's subnet, as a script would.
    /// - Returns: the address.
    @discardableResult func publish(_ names: String, host: UInt32 = 2) throws -> String {
        let address = "\(try subnetEnv().subnet.base.advanced(by: host))"
        try NameFiles.replace("\(runFolder)/names.d/script\(host)", with: Array("\(address) \(names)\n".utf8))
        return address
    }

    func names() throws -> [NameInfo] { try leasectl.decode(["names"]) }

    func expectNames(_ expected: String...) async throws {
        try await waitUntil("\(name) lists the names") {
            difference("names", expected: expected, observed: try names().map(\.name))
        }
    }
}

extension Machine {
    /// `make test-deps` unpacks it there. Installed, it would take over the computer's own DNS.
    static let resolvedRoot = "\(DocumentationPage.packageFolder)/.build/resolved"

    /// Starts systemd-resolved as the machine's resolver, with the lab's DNS server behind it.
    /// - Parameter settings: a further line for resolved.conf.
    func startResolved(settings: String = "") throws -> BackgroundProcess {
        let script = #"""
            id systemd-resolve || useradd --system --no-log-init systemd-resolve
            printf '%s\n' [Resolve] DNS=192.168.50.254 FallbackDNS= LLMNR=no MulticastDNS=no \#(settings) \
                >/etc/systemd/resolved.conf
            echo nameserver 127.0.0.53 >/etc/resolv.conf
            mkdir -p /run/systemd
            root=\#(Self.resolvedRoot)
            LD_LIBRARY_PATH=$(echo $root/usr/lib/*/systemd) exec $root/lib/systemd/systemd-resolved
            """#
        return try start(["sh", "-ec", script], log: node.logFile)
    }

    /// Prints a name's addresses as resolved's NSS module gives them.
    func askResolved(_ name: String) throws -> Command {
        let getent = "LD_LIBRARY_PATH=$(echo \(Self.resolvedRoot)/usr/lib/*-gnu) getent -s resolve ahostsv4 \(name)"
        return try run(["sh", "-c", "\(getent) | cut -d' ' -f1 | uniq"])
    }
}
