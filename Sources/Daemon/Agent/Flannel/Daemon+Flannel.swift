internal import Addressing
internal import Gossip
internal import LeaseLedger
internal import LeaseStore
internal import Logging

/// The machines that still run flannel.
extension Daemon {
    /// Ends the leases of machines that have joined the cluster, and of subnets that its nodes have taken.
    func endFlannelLeases() {
        guard !flannel.leases.isEmpty, let table = gossip.ledger?.table else { return }
        let ended = flannel.endMoved(in: table, isLive: gossip.isLive)
        guard !ended.isEmpty else { return }
        for end in ended {
            let (lease, node) = (end.lease, end.node.name)
            if end.isCutOff {
                log.warning(
                    "\(node) has taken \(lease.subnet), which flannel's machine \(lease.publicIP) held: if that one still "
                        + "runs, its containers are cut off; import its lease there, or restart them",
                    id: "flannel-lease-lost", ["subnet": "\(lease.subnet)"])
            } else {
                log.notice(
                    "\(lease.publicIP) has moved from flannel: it is \(node) now", id: "flannel-lease-ended",
                    ["subnet": "\(lease.subnet)"])
            }
        }
        feedGossip(.ledger(.heldOutside(flannel.subnets)))
    }

    /// Removes ended leases from the store. Call this after a reconciliation, which recognises flannel's routes by
    /// them.
    func saveFlannelLeases() {
        guard let leases = flannel.takeUnsaved() else { return }
        let store = context.store
        Task { [weak self] in
            do {
                try await store.saveFlannelLeases(leases)
            } catch {
                await self?.feedStoreKeeper(.failed(problem: "\(error)"))
            }
        }
    }

    /// Ends the lease of a machine that will not join.
    func endLease(_ lease: FlannelLease) {
        flannel.end([lease])
        feedGossip(.ledger(.heldOutside(flannel.subnets)))
        reconcile()
    }
}
