package import Addressing
internal import POSIX

/// The folder in which a machine keeps its state, and the name of every file in it.
package struct StateDirectory: Hashable, Sendable {
    /// Documentation/reference/files.md says what each holds. `PreviousCluster` moves them in this order.
    package enum File: String, CaseIterable, Sendable {
        case identity
        case paths
        case cluster
        case names
        case seenGuests = "guests-seen"
        case guests
        case backupRoster = "roster.backup"
        case keysCopy = "keys.copy"
        case keys
        case dataplaneOptions = "dataplane.json"
        case bootRules = "boot.nft"
        case noIPv6Router = "no-ipv6-router"
        case importedSettings = "imported.json"
        case runtimeNetwork = "runtime-network"
        case networkBacklog = "network-backlog"
        case networkLock = "network.lock"
        case composePool = "compose-pool"
        /// Only the scripts of the container image write this one.
        case lastSubnet = "subnet.env"
        /// `DatabaseFiles` appends to this name for its lock, its journals and its damaged copies.
        case database = "felt.db"

        /// Whether the file is set aside when the machine joins another cluster.
        var leavesWithCluster: Bool {
            switch self {
            case .paths, .cluster, .seenGuests, .guests, .keysCopy, .keys, .database: true
            // These describe the machine.
            case .identity, .dataplaneOptions, .bootRules, .noIPv6Router, .importedSettings, .lastSubnet: false
            case .runtimeNetwork, .networkBacklog, .networkLock, .composePool: false
            // Another cluster finds nothing of its own in these.
            case .names, .backupRoster: false
            }
        }
    }

    package let path: String

    private static let formerPrefix = "former-"

    package init(_ path: String) { self.path = path }

    /// The folder that holds this database. leasectl's --database may name a copy with any name.
    package init(ofDatabase database: String) { path = Files.parent(of: database) }

    /// The path of a file.
    package subscript(file: File) -> String { "\(path)/\(file.rawValue)" }

    package func has(_ file: File) -> Bool { Files.exists(self[file]) }

    /// The file that lists the containers which `leasectl network` has yet to connect to this network.
    package func unconnectedContainers(runtime: String, network: String) -> String {
        "\(path)/unconnected-\(runtime)-\(network)"
    }

    /// The folder for the files of a cluster that the machine has left for another.
    func former(cluster clusterID: UInt64) -> StateDirectory {
        StateDirectory("\(path)/\(Self.formerPrefix)\(clusterID.hexadecimal)")
    }

    /// All such folders.
    package var formerClusters: [StateDirectory] {
        Files.entries(of: path).filter { $0.hasPrefix(Self.formerPrefix) }.map { StateDirectory("\(path)/\($0)") }
    }
}

extension Instance {
    package var database: String { StateDirectory(stateDirectory)[.database] }
}
