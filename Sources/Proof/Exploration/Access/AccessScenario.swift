internal import Gossip
internal import LeaseLedger
internal import Simulation

/// A small managed cluster with a thief. Machines 0 to 2 are listed, machine 3 holds an invitation, and machine 4 is
/// stolen. The admin is machine 0, unless it is the stolen one.
struct AccessScenario {
    enum Loot {
        case listedMachine
        /// A machine that has joined while the admin was off, so its invitation is still open.
        case invitedMachine
        case admin
    }

    /// The operator's actions. Each happens at most once, in any order.
    enum Command: Hashable {
        /// Removes the thief, and also its second identity if that is listed: `node remove` names it.
        case removeThief
        /// Invites a machine into the thief's place.
        case replaceThief
        case remove(Int)
        /// Takes the machine's removal back.
        case readmit(Int)
        /// The machine's disk goes into a spare board.
        case moveDisk(Int)
        /// The admin's machine is replaced by one with its first disk, or by one with only the recovery line.
        case loseAdmin(hasBackup: Bool)
        /// Recovers the admin's role on the replacement machine, with the recovery code.
        case rebuildAdmin
        case rotate(UInt64)
        case allow(UInt16)
        /// The admin's disk goes back to the beginning.
        case restoreAdmin
        /// Removes the stolen admin with the recovery code, on this machine.
        case recover(Int)

        /// The machine on which it happens.
        var place: Int {
            switch self {
            case .recover(let place), .moveDisk(let place): place
            default: 0
            }
        }
    }

    let name: String
    let loot: Loot
    let commands: [Command]
    /// Whether machine 3 takes part.
    var hasNewcomer = false
    /// Whether the thief holds the line of an image, which needs approval.
    var hasImageLine = false
    /// How many machines hold the invitation of `replaceThief`.
    var heirs = 0
    /// Whether that command has happened before the admin's disk was copied.
    var beginsVacant = false

    static let rotations = AccessScenario(
        name: "access: removal and rotations", loot: .listedMachine, commands: [.removeThief, .rotate(1), .rotate(2)])
    static let invited = AccessScenario(
        name: "access: removal of an invited machine", loot: .invitedMachine, commands: [.removeThief])
    static let restored = AccessScenario(
        name: "access: the admin's disk is restored", loot: .listedMachine,
        commands: [.removeThief, .restoreAdmin, .allow(1), .allow(2)])
    static let rebuilt = AccessScenario(
        name: "access: the admin's backup on other hardware", loot: .listedMachine,
        commands: [.removeThief, .loseAdmin(hasBackup: true), .rebuildAdmin])
    static let mistakes = AccessScenario(
        name: "access: a wrong removal and a moved disk", loot: .listedMachine,
        commands: [.remove(2), .readmit(2), .moveDisk(2), .removeThief])

    static let quick = [
        rotations, invited, rebuilt, mistakes,
        AccessScenario(
            name: "access: a stolen image beside a removal and a recovery", loot: .listedMachine,
            commands: [.removeThief, .loseAdmin(hasBackup: true), .rebuildAdmin], hasImageLine: true),
        AccessScenario(
            name: "access: a rule beside a restored disk", loot: .listedMachine,
            commands: [.removeThief, .restoreAdmin, .allow(1)]),
        AccessScenario(
            name: "access: a fresh admin after a wrong removal", loot: .listedMachine,
            commands: [.removeThief, .remove(2), .loseAdmin(hasBackup: false), .rebuildAdmin]),
        AccessScenario(
            name: "access: a join beside a removal", loot: .listedMachine, commands: [.removeThief], hasNewcomer: true),
        AccessScenario(
            name: "access: two removals and a restored disk", loot: .listedMachine,
            commands: [.removeThief, .restoreAdmin, .remove(2)]),
        AccessScenario(
            name: "access: stolen admin, two recoveries", loot: .admin, commands: [.recover(0), .recover(1)]),
        AccessScenario(
            name: "access: two machines ask for one place", loot: .listedMachine, commands: [.replaceThief], heirs: 2),
    ]

    static let deep = [
        restored,
        AccessScenario(
            name: "access: a replacement beside a recovery", loot: .listedMachine,
            commands: [.replaceThief, .loseAdmin(hasBackup: true), .rebuildAdmin], heirs: 1),
        AccessScenario(
            name: "access: a replacement beside a restored disk", loot: .listedMachine,
            commands: [.replaceThief, .restoreAdmin], heirs: 1),
        AccessScenario(
            name: "access: a replacement twice, by a restored admin", loot: .listedMachine, commands: [.restoreAdmin],
            heirs: 2, beginsVacant: true),
        AccessScenario(
            name: "access: a removal is taken back beside a restored disk", loot: .listedMachine,
            commands: [.removeThief, .remove(2), .readmit(2), .restoreAdmin]),
        AccessScenario(
            name: "access: two invited machines and a rotation", loot: .invitedMachine,
            commands: [.removeThief, .rotate(1)], hasNewcomer: true),
        AccessScenario(
            name: "access: stolen admin and a join", loot: .admin, commands: [.recover(0), .recover(1), .rotate(1)],
            hasNewcomer: true),
    ]

    /// Where the search must find a mutant, and by which property.
    static func trap(for mutant: AccessMutant) -> (scenario: AccessScenario, fault: AccessSearch.Fault) {
        switch mutant {
        case .keepsKey, .trustsKnock: (rotations, .givesKey)
        case .trustsVoucher, .trustsFirstHop: (invited, .givesRoute)
        case .trustsRoster, .trustsAppointment: (rotations, .othersRemove)
        case .rotatesDoorKey: (rotations, .staysBehind)
        case .ignoresForks: (restored, .diverges)
        case .dropsReports: (mistakes, .locksOut)
        case .recoversLocally: (rebuilt, .givesKey)
        }
    }
}
