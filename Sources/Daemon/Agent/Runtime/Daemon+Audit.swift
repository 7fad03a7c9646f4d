internal import Dataplane
internal import Gossip
internal import LeaseLedger
internal import Routing

/// Periodic checks, and the watchdog.
extension Daemon {
    /// Checks for changes that make no notification, or whose notification was lost.
    func audit() {
        // nftables notifies about every change, iptables-legacy about none.
        feedRouting(.audit(hasSilentFirewall: OtherFirewalls.hasLegacyTables))
        watchConnections()
        // Repeats a review that has failed.
        if routing.reconciler.firewall != nil { Task { await context.firewall.bridges.reviewFlows() } }
        readChecksumErrors()
        if !routing.guests.isEmpty || routing.guestProblem != nil {
            Task { [weak self, store = context.store] in await self?.feedRouting(.guests(await store.readGuests())) }
        }
        guard let ledger = gossip.ledger else { return }
        // For a node that does not become ready.
        feedNames(.start)
        let absent = ledger.table.all.map(\.nodeID).filter { ledger.lastHeard($0) != nil }
        feedStoreScheduler(.audit(absent: absent, time: ledger.time(at: clock.now)))
    }

    /// Notifies the service manager that the actor still runs, twice per watchdog interval.
    func startWatchdog() {
        guard let limit = context.services.watchdog else { return }
        Task { [weak self] in
            while true {
                do { try await Task.sleep(for: limit / 2) } catch { return }
                guard let self else { return }
                self.context.services.signOfLife()
            }
        }
    }

    func startAudits() {
        Task { [weak self] in
            while true {
                do { try await Task.sleep(for: .seconds(30)) } catch { return }
                guard let self else { return }
                await self.audit()
            }
        }
    }
}
