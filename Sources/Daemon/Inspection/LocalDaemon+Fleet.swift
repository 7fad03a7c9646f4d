package import ControlAPI
package import Health

extension LocalDaemon {
    /// The rows of all machines, without asking them. A part that feltd does not give is left out.
    /// - Parameters:
    ///   - leases: the leases, if the caller has read them already.
    ///   - members: the members, if the caller has read them already.
    package func fleet(leases: [LeaseInfo]? = nil, members: [MemberInfo]? = nil) -> Fleet {
        let client = try? connect()
        let status = try? client?.call(ControlMethods.status)
        return Fleet(
            status: status, leases: leases ?? (try? client?.call(ControlMethods.list)) ?? [],
            members: members ?? (try? client?.call(ControlMethods.members)) ?? [],
            access: status?.access == nil ? nil : try? client?.call(ControlMethods.access))
    }

    /// Asks the machines for their reports.
    /// - Parameter node: the only machine to ask. Nil asks all.
    package func survey(of node: String? = nil) throws -> (fleet: Fleet, reports: [MachineReport], status: StatusInfo) {
        var daemon = self
        if givenTimeout == nil {
            // On a slow link, the default leaves no time to repeat a lost question.
            daemon.givenTimeout = try timeout + connect().call(ControlMethods.members).answerDelay * 2 / .seconds(1)
        }
        let client = try daemon.connect()
        // The rest of the time is for feltd's own answers.
        let request = FleetRequest(
            node: try node.map { try resolve($0, client) }, timeoutSeconds: daemon.timeout * 0.8)
        let reports = try client.call(ControlMethods.fleet, request)
        let status = try client.call(ControlMethods.status)
        let fleet = Fleet(
            status: status, leases: try client.call(ControlMethods.list),
            members: try client.call(ControlMethods.members),
            access: status.access == nil ? nil : try client.call(ControlMethods.access), reports: reports)
        return (fleet, reports, status)
    }

    /// The machine's own name, if the operator has given its name in the DNS.
    private func resolve(_ name: String, _ client: ControlClient) throws -> String {
        let names = Set(try client.call(ControlMethods.members).map(\.node))
        let found = names.filter { $0.isMachine(called: name) }
        return names.contains(name) || found.count > 1 ? name : found.first ?? name
    }
}
