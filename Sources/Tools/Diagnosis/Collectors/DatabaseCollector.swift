internal import Addressing
internal import ControlAPI
internal import Glibc
internal import Inspection
internal import LeaseLedger
internal import LeaseStore

extension Facts {
    package struct Database: Sendable {
        var store = Store()
        var machines: [Machine] = []
        /// Whether doctor could try to read it.
        var wasChecked = false
        var unknown: [Unknown] = []
    }
}

/// Checks the database, unless reading it would hang.
struct DatabaseCollector {
    let daemon: Facts.Daemon

    func facts(progress: (String) -> Void) -> Facts.Database {
        progress("checking \(daemon.databasePath)")
        var facts = Facts.Database(store: .init(path: daemon.databasePath, isReadable: daemon.diskAnswers))
        readStore(&facts)
        return facts
    }

    private func readStore(_ facts: inout Facts.Database) {
        let path = daemon.databasePath
        // Reading a disk that does not answer would hang.
        guard daemon.diskAnswers else { return }
        if access(path, R_OK) != 0, errno == EACCES {
            return facts.unknown.append(
                .init(what: "the database", reason: "\(path) may not be read; run leasectl as root"))
        }
        if let seconds = daemon.status?.store.writingSeconds, seconds >= 1 {
            let reason = "its disk has not finished a write for \(Int(seconds)) s"
            return facts.unknown.append(.init(what: "the database", reason: reason))
        }
        let reader = LeaseStoreReader(database: path)
        do {
            facts.store.problems = try reader.check()
            let state = try reader.read().state
            facts.store.problems += state.skipped.map { "not understood: \($0)" }
            let records = state.peers.map(\.record.record) + [state.own?.record?.record].compactMap(\.self)
            facts.machines = records.map {
                .init(node: $0.name, nodeID: $0.nodeID.identifier, fingerprint: $0.fingerprint)
            }
        } catch {
            facts.store.exists = error.kind != .missing
            facts.store.isForeign = error.kind == .notADatabase
            facts.store.failure = "\(error)"
        }
        facts.wasChecked = true
    }
}
