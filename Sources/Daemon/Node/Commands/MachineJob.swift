package import Addressing
package import ControlAPI
package import Dataplane
package import Health
package import Inspection
package import Keys
package import LeaseLedger
package import Routing

/// Work on the machine for which a command waits. Each job has the `Outcome` of the same place in the list.
package enum MachineJob: Sendable {
    case takeReadings
    indirect case inspect(Inspection)
    case countContainers(in: IPv4Block, besidesDevice: String)
    case findLink(to: IPv4Address, outside: IPv4Block)
    /// Find the guests' addresses in this subnet that containers already use.
    case findTakenAddresses(in: IPv4Block)
    /// Check whether anything keeps this machine from serving clients, and read the addresses of its interfaces.
    case checkClientGateway(network: IPv4Block)
    case sendTestPacket(to: Listener, from: IPv4Address)
    /// Read, edit and write the file of guests in one step.
    case changeGuests(dryRun: Bool, @Sendable (inout Guests) throws -> (before: Guests, after: Guests))

    package enum Outcome: Sendable {
        case readings(ClusterView.Readings)
        case findings(Findings)
        case containers(Int)
        case link(Result<DeviceLink, DeviceLink.Refusal>)
        case takenAddresses(Set<IPv4Address>, in: IPv4Block)
        case clientGateway(ownAddresses: Result<[AnyIPAddress], any Error>)
        case packet(isSent: Bool)
        /// The file's contents afterwards, and the edit's result.
        case guests(GuestReading, Result<(before: Guests, after: Guests), any Error>)
    }

    /// What the status needs from the machine's kernel and files.
    package struct Inspection: Sendable {
        /// Nil while the node looks for its subnet.
        package let survey: MachineSurvey?
        /// The facts to which the survey adds its own.
        package let known: MachineFacts
        /// These two decide whether the next start would accept an edit of the service's files.
        package let settings: NetworkSettings?
        package let ties: ClusterTies
        package let readsKeyFile: Bool
    }

    package struct Findings: Sendable {
        @Indirect package var facts = MachineFacts()
        /// What is wrong in the service's files since the start.
        package var edits: [StatusInfo.Note] = []
        /// The current keys of --key-file. Nil if they were not read.
        package var keyFile: KeyRing?

        package init() {}
    }
}
