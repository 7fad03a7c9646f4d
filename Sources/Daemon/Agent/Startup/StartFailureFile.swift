internal import Formats
internal import Glibc
package import Logging
package import Node
internal import POSIX

/// A file in the run directory, through which the service tells `feltd up` why it has ended. The log has only the words.
package struct StartFailureFile {
    private let path: String

    package init(runDirectory: String) { path = runDirectory + "/start-failure" }

    package func read() -> StartFailure? { try? JSONLine.decode(StartFailure.self, from: Files.read(path)) }

    /// Does nothing if the folder is missing or full.
    package func write(_ failure: StartFailure) { try? Files.write(JSONLine.encode(failure), to: path) }

    package func remove() { unlink(path) }
}

extension StartFailure {
    /// Logs the failure as an event, for programs that read the log.
    package func log(to log: Logger) {
        if status == Self.usage {
            log.error(description, id: "configuration-refused")
        } else {
            log.error(description, id: "start-failed")
        }
    }
}
