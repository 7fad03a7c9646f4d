import Addressing
import ControlAPI
import Problems
import Testing

@testable import Agent
@testable import Node
@testable import Settings
@testable import feltd

/// What `feltd up` does, and what it takes back, in each situation.
@Suite struct UpPlanTests {
    /// What feltd answers.
    enum Seen: Sendable {
        case notRunning, exited, interrupted
        /// It has never met a peer: the first machine, and one whose --join is silent.
        case alone, joining
        case working, withoutPaths, withoutAddress, departed
        /// It has left, and is not ready after a restart.
        case stillDeparted
        /// It knows a peer that does not answer. Without --join, feltd greets nevertheless.
        case silent, silentHub
        case hubOfMeteredPeers, meteredSite
        case refused, awaitingApproval
        /// It works, and reports an edit with which it would not start again.
        case warning
        /// The same for a port that only root may open.
        case warningOfPort
        /// feltd reports the problem, and its warning has no kind, as with 0.5.1.
        case unmarkedWarning
    }

    enum Outcome: Equatable, Sendable {
        /// Nothing is written or restarted.
        case refuses(status: Int32)
        case succeeds(restarts: Bool)
        /// It succeeds, and warns that no peer shows whether the new settings work.
        case succeedsUnverified
        /// The new settings stay, or return after the previous ones have been tried.
        case keeps, bringsBack
        case takesBack, abandons
    }

    struct Row: Sendable, CustomTestStringConvertible {
        let testDescription: String
        var request = UpPlan.Request()
        /// Before the command, with the new settings, and with the previous ones again.
        let seen: [Seen]
        let outcome: Outcome

        init(
            _ title: String, _ changed: [Setting], _ seen: [Seen], _ outcome: Outcome,
            _ more: (inout UpPlan.Request) -> Void = { _ in }
        ) {
            testDescription = title
            self.seen = seen
            self.outcome = outcome
            request.changed = changed
            request.isJoining = changed.contains(.join)
            request.isActive = seen[0] != .notRunning
            request.isEnabled = request.isActive
            more(&request)
        }
    }

    /// A service that answers with a row's snapshots.
    final class Service: UpService {
        var snapshots: ArraySlice<UpSnapshot>
        private(set) var stored = UpPlan.Settings.previous
        /// The settings of the latest start. Nil once the service is disabled.
        private(set) var running: UpPlan.Settings? = .previous
        private(set) var hasRemovedKeys = false

        init(_ snapshots: ArraySlice<UpSnapshot>) { self.snapshots = snapshots }

        func write(_ settings: UpPlan.Settings, after failure: UpSnapshot?) {
            #expect(settings != stored)
            stored = settings
        }

        func start(with settings: UpPlan.Settings, until isReached: (UpSnapshot) -> Bool) -> UpSnapshot {
            #expect(settings == stored)
            restart()
            #expect(!snapshots.isEmpty, "feltd is started once too often")
            return snapshots.popFirst() ?? UpSnapshot(.exited, "")
        }

        func restart() { running = stored }

        func disable() {
            #expect(stored == .new, "without its token, feltd could create a cluster")
            running = nil
        }

        func removeUnconfirmedKeys() {
            #expect(running == nil, "feltd could store them again")
            hasRemovedKeys = true
        }
    }

    private static let contradiction = StartFailure.contradiction([.init(setting: .backend, text: "--backend")])
    private static let restarted = Outcome.succeeds(restarts: true)

    private static let firstJoins = [
        Row("the first machine", [.backend], [.notRunning, .alone], restarted),
        Row("the second machine", [.join], [.notRunning, .working], restarted),
        Row("a missing interface at the first start", ["iface"], [.notRunning, .exited], .abandons),
        Row("a misspelt variable in the unit", [], [.notRunning, .exited], .abandons),
        Row("a new machine with another backend", [.backend, .join], [.notRunning, .exited], .abandons),
        Row("Ctrl-C during a first join", [.join], [.notRunning, .interrupted], .abandons),
        Row("a first join without an answer", [.join], [.notRunning, .joining], .keeps),
        Row("a removed machine with its old token", [.join], [.notRunning, .refused], .keeps),
        Row("a refused machine with an invitation", [.join], [.refused, .working], restarted),
        Row("a second token that is refused", [.join], [.joining, .refused], .keeps),
        Row("a card that needs approval", [.join], [.notRunning, .awaitingApproval], restarted),
        Row("that card again", [], [.awaitingApproval, .awaitingApproval], .succeeds(restarts: false)),
    ]

    private static let moves = [
        Row("a move after leave", [.join], [.departed, .working], restarted) { $0.next.changesCluster = true },
        Row("a move to a silent cluster", [.join], [.departed, .joining], .keeps) { $0.next.changesCluster = true },
        Row("a move that feltd refuses", [.join], [.departed, .exited], .abandons) { $0.next.changesCluster = true },
        Row("a lone machine joins", [.join], [.alone, .joining], .keeps) { $0.next.changesCluster = true },
        Row("a move without leave", [.join], [.working], .refuses(status: 1)) { $0.next.objection = .otherCluster },
        Row("the same just after the join", [.join], [.working], .refuses(status: 1)) { $0.next.changesCluster = true },
        Row("no flag after leave", [], [.departed, .stillDeparted], .keeps),
        Row("a setting after leave", ["mtu"], [.departed, .stillDeparted], .keeps),
        Row("--unset join while the cluster is silent", [.join], [.joining], .refuses(status: 1)) {
            $0.next.unconfirmedKeys = "keys"
        },
        Row("a first machine whose first start has failed", [.network], [.notRunning, .alone], restarted) {
            $0.next.unconfirmedKeys = "keys"
        },
        Row("a return after leave", [], [.departed, .working], .succeeds(restarts: false)) { $0.isJoining = true },
    ]

    private static let checks = [
        Row("--iface eth9", ["iface"], [.working], .refuses(status: 1)) {
            $0.next.networkProblem = StartFailure("eth9")
        },
        Row("--iface eth9 while the address is away", ["iface"], [.withoutAddress], .refuses(status: 1)) {
            $0.next.networkProblem = StartFailure("eth9")
        },
        Row("another backend", [.backend], [.working], .refuses(status: 1)) { $0.next.objection = contradiction },
        Row("another backend in the variables", [], [.working], .refuses(status: 64)) {
            $0.next.objection = contradiction
            $0.stored!.objection = contradiction
            $0.isEdited = true
        },
        Row("eth9 in an edited file", [], [.working], .refuses(status: 64)) {
            $0.next.networkProblem = StartFailure("eth9")
            $0.stored!.networkProblem = StartFailure("eth9")
            $0.isEdited = true
        },
        Row("--unset mends an edited file", ["iface"], [.warning, .working], restarted) {
            $0.unset = ["iface"]
            $0.stored!.networkProblem = StartFailure("eth9")
            $0.isEdited = true
        },
        Row("--unset mends an unreadable file", ["iface"], [.warning, .working], restarted) { $0.stored = nil },
        Row("an edit whose fault only feltd sees", ["mtu"], [.warning], .refuses(status: 64)) { $0.isEdited = true },
        Row("the same, if only the problem shows it", [], [.unmarkedWarning], .refuses(status: 64)),
        Row("--unset mends such a fault", [.bind], [.warningOfPort, .working], restarted) { $0.unset = [.bind] },
        Row("another port mends it", [.bind], [.warningOfPort, .working], restarted),
        Row("another low port does not", [.bind], [.warningOfPort], .refuses(status: 64)) {
            $0.next.needsPrivilegedPort = true
        },
        Row("nor does another setting", ["mtu"], [.warningOfPort], .refuses(status: 64)) { $0.unset = ["mtu"] },
        Row("a member gets a wrong key file", [.keyFile], [.working], .refuses(status: 1)) {
            $0.next.hasForeignKeyFile = true
        },
        Row("the same while feltd is stopped", [.keyFile], [.notRunning], .refuses(status: 1)) {
            $0.next.hasForeignKeyFile = true
            $0.next.knowsPeers = true
        },
        Row("a key file after a missed rotation", [.keyFile], [.silent], .refuses(status: 1)) {
            $0.next.hasForeignKeyFile = true
        },
        Row("an edited key file after leave", [.join], [.silent], .refuses(status: 1)) {
            $0.next.hasForeignKeyFile = true
            $0.next.hasLeft = true
        },
        Row("a misspelt key file", [.keyFile], [.working], .refuses(status: 1)) { $0.next.keyFileProblem = "none" },
        Row("a lost key file", ["mtu"], [.working, .working], restarted) { $0.next.keyFileProblem = "none" },
        Row("a lone machine gets another key", [.keyFile], [.alone, .alone], restarted) {
            $0.next.hasForeignKeyFile = true
        },
        Row("a member's key file is edited", [], [.working, .working], restarted) {
            $0.next.hasForeignKeyFile = true
            $0.isEdited = true
        },
        Row("--metered while the modem is unplugged", ["metered"], [.withoutAddress, .notRunning], .keeps) {
            $0.next.networkProblem = StartFailure("wwan0")
            $0.stored!.networkProblem = StartFailure("wwan0")
        },
    ]

    private static let changes = [
        Row("the playbook's second run", [], [.working, .working], .succeeds(restarts: false)),
        Row("the second of two commands at once", ["mtu"], [.working, .working], restarted),
        Row("a new host name", [], [.working, .working], restarted) { $0.newName = "till" },
        Row("a new release", [], [.working, .working], restarted) { $0.newRelease = "0.4.1" },
        Row("a disabled unit", [], [.working, .working], .succeeds(restarts: false)) { $0.isEnabled = false },
        Row("an empty token file", [], [.working, .working], restarted) { $0.isEdited = true },
        Row("an edited file that stops feltd", [], [.working, .exited], .keeps) { $0.isEdited = true },
        Row("an edited file that cuts the peers off", [], [.working, .silentHub], .keeps) { $0.isEdited = true },
        Row("--metered", ["metered"], [.working, .meteredSite], restarted),
        Row("--metered while the address is away", ["metered"], [.withoutAddress, .notRunning], .keeps),
        Row("the address goes just then", ["metered"], [.working, .notRunning, .notRunning], .bringsBack),
        Row("each start takes too long", ["mtu"], [.working, .notRunning, .notRunning], .bringsBack),
        Row("the only peer reboots just then", ["mtu"], [.working, .silent, .silent], .bringsBack),
        Row("all peers were off before", ["mtu"], [.silent, .silent], .keeps),
        Row("a hub whose peers are off", ["mtu"], [.silentHub, .silentHub], .succeedsUnverified),
        Row("that hub without a change", [], [.silentHub, .silentHub], .succeeds(restarts: false)),
        Row("a hub whose peers are all metered", [.bind], [.hubOfMeteredPeers, .silentHub], .succeedsUnverified),
        Row("the same if they count as alive", [.bind], [.hubOfMeteredPeers, .hubOfMeteredPeers], .succeedsUnverified),
        Row("paths that were lost before", ["mtu"], [.withoutPaths, .withoutPaths], .keeps),
        Row("a blocked port on the hub", [.bind], [.working, .silentHub, .working], .takesBack),
        Row("a blocked port on a metered site", [.bind], [.meteredSite, .silent, .meteredSite], .takesBack),
        Row("--iface lo", ["iface"], [.working, .withoutPaths, .working], .takesBack),
        Row("an interface without an address", ["iface"], [.working, .notRunning, .working], .takesBack),
        Row("the same on a lone machine", ["iface"], [.alone, .notRunning, .alone], .takesBack),
        Row("a setting that feltd refuses", ["device"], [.working, .exited, .working], .takesBack),
        Row("the same while the address is away", ["device"], [.withoutAddress, .exited, .notRunning], .takesBack),
        Row("a member's token is refused", [.join], [.working, .refused, .working], .takesBack),
        Row("Ctrl-C", ["mtu"], [.working, .interrupted, .interrupted], .takesBack),
        Row("Ctrl-C while the previous settings run", [.bind], [.working, .silent, .interrupted], .takesBack),
    ]

    static let rows = firstJoins + moves + checks + changes

    @Test(arguments: rows) func `feltd up undoes only its own change, and only if that did the harm`(row: Row) throws {
        let service = Service(row.seen.dropFirst().map(Self.snapshot)[...])
        let outcome: Outcome
        do {
            let plan = try UpPlan(row.request, before: Self.snapshot(row.seen[0]))
            let (result, after) = try plan.carryOut(on: service)
            switch result {
            case .done where plan.isUnverified(after): outcome = .succeedsUnverified
            case .done: outcome = .succeeds(restarts: !plan.restartReasons.isEmpty)
            case .kept: outcome = .keeps
            case .abandoned: outcome = .abandons
            case .rolledBack: outcome = .takesBack
            case .broughtBack: outcome = .bringsBack
            }
        } catch {
            outcome = .refuses(status: error.status)
        }
        #expect(outcome == row.outcome)
        #expect(service.snapshots.isEmpty)
        let stored: UpPlan.Settings =
            switch row.outcome {
            case .refuses, .takesBack, .abandons: .previous
            case .succeeds, .succeedsUnverified, .keeps, .bringsBack: .new
            }
        #expect(service.stored == stored)
        #expect(service.running == (row.outcome == .abandons ? nil : stored))
        #expect(service.hasRemovedKeys == (row.outcome == .abandons))
    }

    @Test func `only a return to the same cluster is called so`() throws {
        var request = Row("", [.join], [.departed], .keeps).request
        #expect(try UpPlan(request, before: Self.snapshot(.departed)).changes.last == "return to the cluster")
        request.next.changesCluster = true
        #expect(try UpPlan(request, before: Self.snapshot(.departed)).changes == ["store --join"])
    }

    private static func snapshot(_ seen: Seen) -> UpSnapshot {
        var status = StatusInfo(
            cluster: "7", node: "own", nodeID: NodeIdentifier(rawValue: "1"), ready: true, lease: nil, backend: .vxlan,
            state: NodeState(rawValue: "used"), peers: StatusInfo.Peers(alive: 1), pool: .init(total: 255, used: 2),
            dataplane: .init(inSync: true, desired: 0), store: .init(path: "", writes: 0))
        status.codes = ProblemList(seen == .withoutAddress ? [.addressLost] : [])
        let own = MemberInfo(
            node: "own", nodeID: status.nodeID, address: nil, liveness: .alive, incarnation: 0, version: "")
        var peer = own
        peer.nodeID = NodeIdentifier(rawValue: "2")
        peer.path = PathInfo(.direct)
        switch seen {
        case .notRunning: return UpSnapshot(.waiting, "feltd does not answer")
        case .exited: return UpSnapshot(.exited, "feltd has exited")
        case .interrupted: return UpSnapshot(.interrupted, "interrupted")
        case .working, .withoutPaths, .withoutAddress: break
        case .warning: status.settingWarnings = [.fatal(subject: "feltd.json", problem: "it is wrong")]
        case .warningOfPort:
            status.settingWarnings = [
                .fatal(subject: "feltd.json", problem: "--bind: it is too low", settings: ["bind"])
            ]
        case .unmarkedWarning:
            status.codes = [.settingFatal]
            status.settingWarnings = [.init(subject: "feltd.json", message: "it is wrong")]
        case .stillDeparted:
            status.state = .departed
            status.ready = false
        case .alone: status.peers = StatusInfo.Peers()
        case .joining:
            status.peers = StatusInfo.Peers()
            status.ready = false
            status.state = .joining
        case .departed: status.state = .departed
        case .silent, .silentHub:
            status.peers = StatusInfo.Peers(unreachable: 1)
            peer.liveness = .unreachable
        case .hubOfMeteredPeers: peer.path?.metered = true
        case .meteredSite:
            peer.path?.metered = true
            status.uplink = UplinkInfo(usage: nil)
            status.uplink?.contactAnswers = true
        case .refused, .awaitingApproval:
            status.ready = false
            status.state = .refused
            status.access = AccessStatus(admin: nil, version: nil, refusal: "it is no member")
        }
        let lacksSomething = [.joining, .withoutPaths, .silent, .refused, .stillDeparted].contains(seen)
        return UpSnapshot(
            status, members: status.peers == StatusInfo.Peers() ? [own] : [own, peer],
            report: lacksSomething ? .failure(StartFailure("something is missing")) : .success("greeting"))
    }
}
