internal import Glibc
internal import Netlink

/// The netlink socket that the driver and its tunnels share. For one thread only.
final class KernelSession {
    private var socket: NetlinkSocket
    /// A socket that failed may still receive old answers.
    private var isSocketStale = false
    private(set) var changesSent = 0

    var port: UInt32 { socket.port }

    init() throws(DataplaneError) {
        do { socket = try NetlinkSocket() } catch { throw DataplaneError(error) }
    }

    func link(named name: String) throws(DataplaneError) -> Link? { try withSocket { try $0.link(named: name) } }

    func send(_ changes: [KernelChange], report: inout ReconcileReport) throws(DataplaneError) {
        guard !changes.isEmpty else { return }
        report.changesSent += changes.count
        changesSent += changes.count
        let refused = try withSocket { try $0.commit(changes) }
        let gone = [ENOENT, ESRCH, ENODEV, EADDRNOTAVAIL]
        report.failures += refused.filter { !($0.change.isRemoval && gone.contains($0.code)) }
    }

    /// Runs `body` with the socket, and replaces the socket after a failure.
    func withSocket<Result>(_ body: (inout NetlinkSocket) throws -> Result) throws(DataplaneError) -> Result {
        do {
            if isSocketStale { socket = try NetlinkSocket() }
            isSocketStale = true
            let result = try body(&socket)
            isSocketStale = false
            return result
        } catch {
            throw DataplaneError(error)
        }
    }
}
