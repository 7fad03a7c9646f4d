internal import Addressing
import ArgumentParser
internal import ControlAPI
internal import Formats
internal import POSIX

struct ApplyAccess: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "apply", abstract: "Make the rules and groups equal to those of a file.",
        discussion: """
            Use it on the admin, for a file that you keep in git. It makes one version of the roster or none, and never \
            admits or removes a machine. `leasectl access export` prints a file to begin with. Its lines:

              group shops               # invitations fill it
              group ops = hq mon        # exactly these machines
              allow shops hq tcp/5432
              allow ops shops any
              expect deny shops shops any

            Example: leasectl access apply access.felt --dry-run
            """)
    @OptionGroup var operation: OperationOptions
    @Flag(help: "Proceed even if it isolates a machine, undoes a command, or expels invited machines from a group.")
    var force = false
    @Argument(help: ArgumentHelp("The file, or - for standard input.", valueName: "file"), completion: .file())
    var file: String

    func run() throws {
        let name = file == "-" ? "standard input" : quoted(file)
        let text: String
        do {
            text = try InputFile.text(file, limit: AccessFileRequest.maxBytes)
        } catch {
            throw ControlError(.badRequest, "\(name) \(InputFile.explain(error, limit: AccessFileRequest.maxBytes))")
        }
        // A connection that breaks after "tcp/54" must not open that port.
        if InputFile.isStream(file), text.last?.isNewline == false {
            throw ControlError(
                .badRequest, "\(name) ends within a line, and may be cut off; if it is whole, add a line break")
        }
        try operation.run(
            ControlMethods.accessApply, AccessFileRequest(text: text, force: force, dryRun: operation.dryRun))
    }
}

struct ExportAccess: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "export", abstract: "Print the rules and groups as a file for `access apply`.",
        discussion: """
            Use it on any member, to begin a file or to see what commands have changed.

            Example: leasectl access export >access.felt
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions

    func run() throws {
        let export = try options.connect().call(ControlMethods.accessExport)
        try options.print(export, names: []) { _ in export.text }
    }
}
