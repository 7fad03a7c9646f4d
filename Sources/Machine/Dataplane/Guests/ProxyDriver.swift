internal import Addressing
internal import LeaseLedger
internal import Netlink

/// Keeps the proxy entries through which containers on a bridge find the guests. Unlike the machine's own addresses, these
/// are answered whatever `arp_ignore` says.
final class ProxyDriver {
    private let kernel: KernelSession
    /// Whether the kernel may still have proxy entries of this network. False spares a machine without guests the
    /// look-up.
    private var mayHaveEntries = true

    init(_ kernel: KernelSession) { self.kernel = kernel }

    /// The changes do not count as repairs: the kernel drops the entries whenever a bridge loses its last container.
    /// - Parameter addresses: those of the machine's interfaces.
    func reconcile(
        _ guests: GuestPlan?, _ ownership: Ownership, addresses: [InterfaceAddress], report: inout ReconcileReport
    ) throws(DataplaneError) {
        guard guests != nil || mayHaveEntries else { return }
        let wanted = (guests?.addresses ?? []).flatMap { guest in
            addresses.filter { guests?.subnet.contains($0.address) == true && $0.spans(guest) }.map {
                ProxyEntry(interfaceIndex: $0.interfaceIndex, address: guest, routeProtocol: DesiredState.routeProtocol)
            }
        }
        let current = try entries(of: ownership)
        let missing = wanted.filter { !current.contains($0) }
        for bridge in Set(missing.map(\.interfaceIndex)) {
            // By default a proxy waits up to 0.8 s for the address's owner to answer first.
            guard let name = try kernel.withSocket({ try $0.link(index: bridge)?.name }) else { continue }
            try? KernelSetting(name: "ipv4/neigh/\(name)/proxy_delay").set(0)
        }
        let surplus = current.filter { !wanted.contains($0) }
        var own = ReconcileReport()
        try kernel.send(missing.map { .putProxy($0) } + surplus.map { .removeProxy($0) }, report: &own)
        report.failures += own.failures
        mayHaveEntries = !wanted.isEmpty || !own.failures.isEmpty
    }

    /// The changes that remove the entries.
    func leftovers(of ownership: Ownership) throws(DataplaneError) -> [KernelChange] {
        try entries(of: ownership).map { .removeProxy($0) }
    }

    private func entries(of ownership: Ownership) throws(DataplaneError) -> [ProxyEntry] {
        try kernel.withSocket { try $0.proxyEntries() }.filter { entry in
            let isOwn = ownership.settings?.pool.network.contains(entry.address) ?? (ownership.instance == .unnamed)
            return entry.routeProtocol == DesiredState.routeProtocol && isOwn
        }
    }
}

extension InterfaceAddress {
    /// Whether another host on the interface's link could have this address.
    fileprivate func spans(_ other: IPv4Address) -> Bool { block.contains(.v4(other)) && address != .v4(other) }
}
