package import Addressing
package import Problems

/// The roster as a node knows it. The keys are those of `leasectl access -o json`.
package struct AccessInfo: Codable, Hashable, Sendable {
    package struct Machine: Codable, Hashable, Sendable {
        /// A machine's place in the roster.
        package struct State: OpenName {
            package let rawValue: String
            package init(rawValue: String) { self.rawValue = rawValue }

            package static let admin = State(rawValue: "admin")
            package static let listed = State(rawValue: "listed")
            /// A member that the admin has yet to list.
            package static let invited = State(rawValue: "invited")
            /// Refused, with a genuine invitation.
            package static let pending = State(rawValue: "pending")
            /// Refused, without one.
            package static let waiting = State(rawValue: "waiting")
            package static let removed = State(rawValue: "removed")
            /// The place of a replaced machine, until its successor has joined.
            package static let vacant = State(rawValue: "vacant")
        }

        /// The machine's name in the roster. The name of a pending or waiting machine is only its claim.
        package var node: String
        /// The name that the machine gives itself. Nil unless it differs from `node`: the admin has yet to hear of the
        /// new name, or that name is taken.
        package var presentName: String?
        /// The machine's earlier names, which still lead to it.
        package var formerNames: [String]?
        package var nodeID: NodeIdentifier
        package var state: State
        package var groups: [String] = []
        package var subnet: IPv4Block?
        package var invitation: String?
        package var address: Endpoint?
        /// The machine's state as this node sees it. Nil unless it is a member.
        package var liveness: Liveness?
        /// The version of this generation that the member has stored and applied.
        package var version: UInt64?
        /// True if the machine cannot enforce the allow rules, and has cut its containers off instead.
        package var unenforced: Bool?
        /// The machine's latest attempt to get in. Nil unless it was refused recently.
        package var knock: Knock?

        package init(node: String, nodeID: NodeIdentifier, state: State) {
            self.node = node
            self.nodeID = nodeID
            self.state = state
        }
    }

    package struct Knock: Codable, Hashable, Sendable {
        /// Why the machine was refused: `not-invited`, `unknown-invitation`, `spent`, `expired`, `cancelled`,
        /// `overused`, `removed` or `needs-approval`.
        package var reason: String
        /// The member that has refused it.
        package var heardBy: String
        package var ageSeconds: Int
        /// The machine that it claims to have been. Nothing proves that.
        package var claimsToHaveBeen: EventInfo.Party?

        package init(reason: String, heardBy: String, ageSeconds: Int) {
            self.reason = reason
            self.heardBy = heardBy
            self.ageSeconds = ageSeconds
        }
    }

    package struct Invitation: Codable, Hashable, Sendable {
        package var id: String
        package var groups: [String]
        package var uses: Int
        package var used: Int
        /// The time left. Nil if the invitation never expires; 0 if it has expired and is about to be closed.
        package var expiresInSeconds: Int?
        /// True if the invitation admits nobody by itself. Then `uses` is 0.
        package var needsApproval: Bool?
        /// The name of the machine whose place the invitation fills.
        package var replaces: String?

        package init(id: String, groups: [String], uses: Int, used: Int, expiresInSeconds: Int?) {
            self.id = id
            self.groups = groups
            self.uses = uses
            self.used = used
            self.expiresInSeconds = expiresInSeconds
        }
    }

    package struct Rule: Codable, Hashable, Sendable {
        package var from: String
        package var to: String
        /// The allowed protocols and ports, such as tcp/5432. Empty for all traffic.
        package var services: [String]

        package init(from: String, to: String, services: [String]) {
            self.from = from
            self.to = to
            self.services = services
        }
    }

    package var managed: Bool
    /// The admin's name. Nil without a roster, like the generation and the version.
    package var admin: String?
    package var generation: UInt32?
    package var version: UInt64?
    /// Why the members do not let this node in.
    package var refusal: String?
    /// True while this node's kernel has yet to follow the roster, otherwise nil.
    package var applying: Bool?
    package var machines: [Machine] = []
    /// True if more machines wait for approval than `machines` shows, otherwise nil.
    package var moreWaiting: Bool?
    /// The open ones.
    package var invitations: [Invitation] = []
    package var rules: [Rule] = []
    /// The groups that no rule names. Nil if there are none.
    package var unusedGroups: [String]?

    package init(managed: Bool) { self.managed = managed }

    /// The members that have not applied this version or a later one.
    package func machines(behind version: UInt64) -> [Machine] {
        machines.filter { $0.liveness != nil && $0.state != .admin && $0.version ?? 0 < version }
    }
}

/// The part of `leasectl status` about a managed cluster.
package struct AccessStatus: Codable, Hashable, Sendable {
    package var admin: String?
    /// The version of the roster on this node's disk.
    package var version: UInt64?
    /// Why the members do not let this node in, and what to do.
    package var refusal: String?
    /// The command for the admin, while this node waits with an invitation that needs approval.
    package var approval: String?
    /// The fix that ends the refusal.
    package var cure: Fix?
    /// A member that follows another admin, because access was enabled twice.
    package var rival: String?
    /// A later version of the admin that this node refuses, because it lacks an earlier change.
    package var refusedVersion: UInt64?
    /// A version of the members that the restored admin cannot merge with its own, because the result is too large.
    package var unmergedVersion: UInt64?
    /// The IDs of removed machines that a recovery has listed again since feltd started.
    package var restored: [NodeIdentifier]?
    /// The latest machines that wait for approval, the latest first. Set only on the admin.
    package var waiting: [AccessInfo.Machine]?
    /// How many there are in all.
    package var waitingCount: Int?
    /// True until the recovery line has been shown. Set only on the admin.
    package var lacksRecoveryLine: Bool?

    package init(admin: String?, version: UInt64?, refusal: String?) {
        self.admin = admin
        self.version = version
        self.refusal = refusal
    }
}

/// The effect of a change of the roster.
package struct AccessResult: Codable, Hashable, Sendable {
    package var message = ""
    /// Warnings and hints for the operator.
    package var notes: [String] = []
    package var dryRun: Bool
    package var changed: Bool
    package var version: UInt64
    /// The members that have not applied the change yet.
    package var behind: [AccessInfo.Machine] = []
    /// The names of all listed machines, after `accessEnable` and a recovery.
    package var listed: [String]?
    package var invitation: String?
    package var token: String?
    /// The line to paste on the new machine.
    package var command: String?
    package var recoveryCode: String?
    /// The line with which a fresh machine reaches the members, to replace a lost admin.
    package var recoveryLine: String?
    /// The consequences of the change, the gravest first: `changes` and `traffic` in one list.
    package var effects: [String]?
    /// `effects`, with many losses of traffic summed up in one phrase. Nil if there are few.
    package var briefEffects: [String]?
    /// The changes to the roster, a phrase each.
    package var changes: [String]?
    /// Phrases that say which machines and guests gain or lose which traffic.
    package var traffic: [String]?
    /// The differences between the members' roster and this machine's copy. Set only by a recovery.
    package var changesSinceLocalCopy: [String]?

    package init(dryRun: Bool, changed: Bool, version: UInt64) {
        self.dryRun = dryRun
        self.changed = changed
        self.version = version
    }
}

/// The groups and rules as a file for `accessApply`.
package struct AccessExport: Codable, Hashable, Sendable {
    package var text: String

    package init(text: String) { self.text = text }
}

// MARK: Parameters

package struct AccessFileRequest: Codable, Hashable, Sendable {
    /// Bytes of the text.
    package static let maxBytes = 64 << 10

    package var text: String
    package var force: Bool?
    package var dryRun: Bool?

    package init(text: String, force: Bool? = nil, dryRun: Bool? = nil) {
        self.text = text
        self.force = force
        self.dryRun = dryRun
    }
}

package struct RecoveryRequest: Codable, Hashable, Sendable {
    /// `accessEnable` makes one if it is nil.
    package var recoveryCode: String?
    /// Whether to recover even if this node may have missed a removal.
    package var force: Bool?
    /// Begins with this node's copy of the roster, and not with the members' newest.
    package var local: Bool?
    /// The machine whose subnet, groups and rules pass to this one.
    package var replace: String?
    /// Replaces the recovery code.
    package var newRecoveryCode: String?
    package var dryRun: Bool?

    package init(recoveryCode: String?, force: Bool? = nil, dryRun: Bool?) {
        self.recoveryCode = recoveryCode
        self.force = force
        self.dryRun = dryRun
    }
}

package struct InvitationRequest: Codable, Hashable, Sendable {
    package var groups: [String]?
    package var uses: Int?
    /// A duration, or `never`.
    package var expires: String?
    /// Whether each machine has to wait for the admin's approval. Valid only without `uses` and `expires`.
    package var needsApproval: Bool?
    /// The machine to remove, whose place the invitation fills. Valid only with `expires` and `force`.
    package var replace: String?
    /// Whether to replace a machine that is alive.
    package var force: Bool?
    package var dryRun: Bool?

    package init(groups: [String]? = nil, uses: Int? = nil, expires: String? = nil, dryRun: Bool? = nil) {
        self.groups = groups
        self.uses = uses
        self.expires = expires
        self.dryRun = dryRun
    }
}

package struct InvitationChoice: Codable, Hashable, Sendable {
    package var id: String
    package var dryRun: Bool?

    package init(id: String, dryRun: Bool?) {
        self.id = id
        self.dryRun = dryRun
    }
}

package struct MachineList: Codable, Hashable, Sendable {
    package var nodes: [String]
    package var dryRun: Bool?

    package init(nodes: [String], dryRun: Bool?) {
        self.nodes = nodes
        self.dryRun = dryRun
    }
}

package struct MachineRequest: Codable, Hashable, Sendable {
    package var node: String
    package var groups: [String]?
    /// The recovery code, which the removal of the admin needs.
    package var recoveryCode: String?
    /// The same as `RecoveryRequest.local`, for the removal of the admin.
    package var local: Bool?
    /// The machine whose subnet, groups and rules pass to the approved machine.
    package var replace: String?
    /// Whether an approval may take back the machine's removal.
    package var undoRemoval: Bool?
    package var force: Bool?
    package var dryRun: Bool?

    package init(node: String, groups: [String]? = nil, force: Bool? = nil, dryRun: Bool?) {
        self.node = node
        self.groups = groups
        self.force = force
        self.dryRun = dryRun
    }
}

package struct RuleRequest: Codable, Hashable, Sendable {
    package var from: String
    package var to: String
    /// The rule's protocols and ports, such as tcp/5432. Nil for all traffic.
    package var services: [String]?
    package var remove: Bool?
    package var dryRun: Bool?

    package init(from: String, to: String, services: [String]?, remove: Bool?, dryRun: Bool?) {
        self.from = from
        self.to = to
        self.services = services
        self.remove = remove
        self.dryRun = dryRun
    }
}

extension AccessInfo {
    /// Returns a warning for an admin who is about to approve a machine that claims the name of an absent member.
    package static func note(onReplacing member: NodeIdentifier) -> String {
        "--replace \(member.short) removes the absent member of that name, and hands its subnet, groups and rules to "
            + "the new machine. Any machine can claim any name"
    }
}
