internal import Addressing
import ArgumentParser
internal import Documents
internal import FoundationEssentials
internal import POSIX
internal import Runtimes
internal import Terminal

/// The options of flannel's mk-docker-opts.sh, with the same letters.
struct DockerOptionsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "docker-opts", abstract: "Print the options for dockerd.",
        discussion: """
            Reads subnet.env and prints an environment file, as flannel's mk-docker-opts.sh does; it needs no daemon. \
            With neither -i nor -c it prints both forms. Exits with 4 if the machine has no lease yet.

            Example: leasectl docker-opts -d /run/docker_opts.env
            """)
    @OptionGroup(visibility: .hidden) var options: GlobalOptions
    @Option(
        name: [.customShort("f"), .long],
        help: ArgumentHelp(
            "The file that feltd writes with --subnet-file (default: /run/flannel/subnet.env).", valueName: "file"))
    var subnetFile: String?
    @Option(
        name: [.customShort("d"), .long],
        help: ArgumentHelp("Write into this file, rather than to standard output.", valueName: "file"))
    var dockerFile: String?
    @Flag(help: "Only print what would be written.")
    var dryRun = false
    @Flag(name: [.customShort("i"), .long], help: "A variable for each option: DOCKER_OPT_BIP and so on.")
    var individual = false
    @Flag(name: [.customShort("c"), .long], help: "One variable with all options.")
    var combined = false
    @Option(name: [.customShort("k"), .long], help: ArgumentHelp("The name of that variable.", valueName: "name"))
    var key = "DOCKER_OPTS"
    @Flag(name: [.customShort("m"), .customLong("no-ip-masq")], help: "Leave --ip-masq out, for a dockerd without it.")
    var withoutMasquerading = false

    func validate() throws {
        guard options.output == .table else {
            throw ValidationError("docker-opts prints an environment file only; leave -o out")
        }
        let letters = key.unicodeScalars.map { $0 == "_" || ("a"..."z").contains($0) || ("A"..."Z").contains($0) }
        let digits = key.unicodeScalars.map { ("0"..."9").contains($0) }
        guard letters.first == true, key.utf8.count <= 128, zip(letters, digits).allSatisfy({ $0 || $1 }) else {
            throw ValidationError("-k must be a variable's name: letters, digits and _, no digit in front")
        }
    }

    func run() throws {
        let found = DockerOptions(lease: try .read(subnetFile ?? options.daemon.subnetFile))
        let text = found.environment(
            individual: individual || !combined, combined: combined || !individual ? key : nil,
            previous: try previous(), masquerading: !withoutMasquerading)
        guard let dockerFile, !dryRun else { return Console.print(text) }
        try replace(dockerFile, text)
    }

    /// Writes the file with mode 0644, for systemd and shells.
    private func replace(_ path: String, _ text: String) throws {
        do { try Files.write(Array(text.utf8), to: path, mode: 0o644) } catch {
            throw DocumentError(
                path, "cannot be written: \(error.reason); name a file in a directory that may be written")
        }
    }

    /// The variable's present value, which stays in front of the options as with mk-docker-opts.sh. Rejects characters
    /// that would end the quotes.
    private func previous() throws(DocumentError) -> String {
        guard combined || !individual else { return "" }
        let value = ProcessInfo.processInfo.environment[key] ?? ""
        guard !value.unicodeScalars.contains(where: { "\"\\`$\n\r".unicodeScalars.contains($0) }) else {
            throw DocumentError("environment", at: key, "holds a quote, $, ` or \\, which the file cannot; unset it")
        }
        return value
    }
}
