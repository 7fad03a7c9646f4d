internal import Addressing
package import DataPath
package import LeaseLedger
package import Netlink

/// The findings and changes of one reconciliation.
package struct ReconcileReport: Hashable, Sendable {
    /// Changes that were sent, including refused ones.
    package var changesSent = 0
    /// Changes that the kernel refused. They did not stop the others, except for changes of the device.
    package var failures: [ChangeFailure] = []
    package var skipped: [SkippedPeer] = []
    package var notes: [DataplaneNote] = []
    /// The MTU of pods, in bytes: FLANNEL_MTU of subnet.env.
    package var effectiveMTU: UInt32 = 0
    /// The plan that was carried out. Nil if the kernel's entries were left alone.
    package var plan: NetworkPlan?
    /// The peers for which it may differ from the plan before.
    package var scope = PeerScope.all
    /// The indices of the tunnels' devices.
    package var devices: [BackendKind: Int32] = [:]
    /// The index of the clients' device. 0 if there is none.
    var clientDevice: Int32 = 0
    /// The guests that were asked for. The plan has no clients if they cannot connect.
    package var guests: GuestPlan?
    /// Why they cannot, and what to do.
    package var clientProblem: String? { notes.first { $0.subject == DataplaneNote.clients }?.message }
    /// How many peers wait for a better path to start working.
    package var pendingPaths = 0
    /// Whether a peer was put on a newly proven path. A late packet on the old one can draw it back, unnoticed.
    package var hasMovedEndpoints = false
    /// Whether that can still happen to a peer that was moved a moment ago.
    package var isWatchingEndpoints = false
    /// The number of routes, neighbours, forwarding entries, addresses and devices that should exist.
    package var desiredCount = 0

    /// Changes sent since the daemon's start.
    package var changesEver = 0
    /// The port of the socket that sent them. The kernel names it in notifications.
    package var requester: UInt32 = 0

    package init() {}

    package mutating func describe(_ plan: NetworkPlan, _ desired: DesiredState) {
        self.plan = plan
        skipped = plan.skipped
        desiredCount = desired.entryCount
        pendingPaths = plan.peers.count { $0.pending != nil }
    }
}

/// Something about the machine that an operator should know, although the data plane works.
package struct DataplaneNote: Hashable, Sendable, CustomStringConvertible {
    static let clients = "clients"

    /// The setting, device or option.
    package var subject: String
    /// The problem and its fix.
    package var message: String

    package var description: String { "\(subject): \(message)" }
}

extension DataplaneNote {
    init(flannelAt address: AnyIPAddress, on device: String) {
        self.init(
            subject: device,
            message: "also has \(address), so another network such as flannel's uses it; see `leasectl doctor`")
    }
}
