internal import ControlAPI
internal import Formats
internal import Glibc
internal import LeaseLedger
internal import Node
internal import POSIX
internal import Settings

/// Finds what is wrong in the service's files while feltd runs. An edit would otherwise show only at the next start,
/// perhaps after a power cut.
struct NextStartCheck: Sendable {
    let running: FeltdConfiguration
    let clusterID: UInt64
    /// The cluster's settings. Nil until the node knows them.
    let settings: NetworkSettings?
    let ties: ClusterTies

    private static let variablesPath = getenv(ServiceEnvironment.pathVariable).map { String(cString: $0) }
    private static let usesServiceFiles =
        getenv(Setting.config.environmentName).map { String(cString: $0) } == ServiceFiles().settings

    /// Whether feltd runs as a service. Otherwise it has no such files to check.
    static var isNeeded: Bool { variablesPath != nil || usesServiceFiles }

    /// Leaves out the warnings that feltd has had since its start. Reads files, dumps netlink and binds a port, so it
    /// may block.
    func run() -> [StatusInfo.Note] {
        let known = Set(running.warnings.map(\.input))
        let notes = variableNotes.filter { !known.contains($0.subject.rawValue) }
        guard !notes.contains(where: \.isFatal), let obstacle else { return notes }
        return notes + [obstacle]
    }

    private var variableNotes: [StatusInfo.Note] {
        guard let path = Self.variablesPath else { return [] }
        let file = ServiceVariables(path: path)
        return file.unusable(in: settings).map { .fatal(subject: $0.input, problem: $0.problem) }
            + file.objections.map { .init(subject: $0.input, message: $0.problem) }
    }

    /// The fatal fault that an edit of the service's files has introduced. Nil if the next start would fare like the
    /// last one.
    private var obstacle: StatusInfo.Note? {
        let files = ServiceFiles()
        guard Self.usesServiceFiles, let settings else { return nil }
        guard files.presentSettings != nil else {
            return .fatal(subject: files.settings, problem: "it does not exist; put it back")
        }
        guard let path = files.editedFile(of: running) else { return nil }
        func check(_ configuration: FeltdConfiguration) -> Preflight {
            Preflight(configuration, in: clusterID, with: settings, port: running.bindPort, ties: ties)
        }
        do throws(ConfigurationError) {
            let next = check(try files.nextStart([.stateDir: [running.stateDirectory]]))
            let networkProblem = check(running).networkProblem == next.networkProblem ? nil : next.networkProblem
            return (next.objection ?? networkProblem).map {
                .fatal(subject: path, problem: "\($0)", settings: $0.settings.map(\.rawValue))
            }
        } catch {
            return .fatal(subject: path, problem: "\(error)", settings: error.setting.map { [$0.rawValue] } ?? [])
        }
    }
}
