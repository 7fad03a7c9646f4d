package import Addressing
internal import POSIX
package import Problems

/// Where a tool finds one of this machine's feltds, and how long it waits for an answer.
package struct LocalDaemon: Sendable {
    package let instance: Instance
    package let socket: String
    /// The database, which tools read while feltd is down. The other state files are beside it.
    package let database: String
    /// The time limit that the operator has given, in seconds. Nil leaves it to the command.
    package var givenTimeout: Double?

    package init(instance: Instance, socket: String, database: String, givenTimeout: Double? = nil) {
        self.instance = instance
        self.socket = socket
        self.database = database
        self.givenTimeout = givenTimeout
    }

    package var timeout: Double { givenTimeout ?? 5 }
    package var runDirectory: String { Files.resolved(Files.parent(of: socket)) }
    /// Where the operator pastes a fix.
    package var shell: OperatorShell { .ofCaller(instance: instance) }

    package func connect() throws(ControlClientError) -> ControlClient {
        try ControlClient(path: socket, timeout: timeout)
    }
}
