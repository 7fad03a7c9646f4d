internal import CLinux
internal import Glibc
internal import TestNeeds
internal import Testing

/// Runs `body` on this thread in a new network namespace, which is removed afterwards.
package func inPrivateNamespace<Result>(_ body: () throws -> Result) throws -> Result {
    // Root would not notice that the trait is missing.
    if let test = Test.current, !test.traits.contains(where: { $0 is NeedsTrait }) {
        throw ShellFailure("the test makes a network namespace, so it must declare `.needs(.namespaces)`")
    }
    let home = open("/proc/thread-self/ns/net", O_RDONLY | O_CLOEXEC)
    guard home >= 0 else { throw ShellFailure("the thread's network namespace cannot be opened") }
    defer { close(home) }
    guard clinux_unshare_network_namespace() == 0 else {
        throw ShellFailure("a network namespace cannot be made: run the tests as root")
    }
    defer {
        // Otherwise this thread of the pool would run other tests in the wrong namespace.
        guard clinux_enter_network_namespace(home) == 0 else { fatalError("cannot return from a private namespace") }
    }
    return try body()
}

/// Runs `body` in a private namespace that has an underlay.
package func withUnderlay<Result>(_ body: () throws -> Result) throws -> Result {
    try inPrivateNamespace {
        try makeUnderlay()
        return try body()
    }
}

/// Creates an underlay: eth0 with 192.168.50.1/24, whose other end is peer0 in the same namespace. Waits until both
/// links are up, because the kernel changes their operational state after the command has ended.
package func makeUnderlay(mtu: Int = 1500) throws {
    try shell(
        """
        set -e
        ip link set lo up
        ip link add eth0 mtu \(mtu) type veth peer name peer0 mtu \(mtu)
        ip addr add 192.168.50.1/24 dev eth0
        ip link set eth0 up
        ip link set peer0 up
        for link in eth0 peer0; do until ip link show $link | grep -q 'state UP'; do sleep 0.01; done; done
        """)
}
