package import Dataplane
internal import Formats
internal import LeaseStore
internal import POSIX

/// The options that feltd last ran with, so that commands derive the same plan while it is stopped. feltd itself reads
/// only whether it has added WireGuard to a VXLAN cluster, or why not.
package struct OptionsFile {
    private let path: String

    package init(besideDatabase database: String) { path = StateDirectory(ofDatabase: database)[.dataplaneOptions] }

    /// Returns the stored options, or nil if the file is missing or damaged.
    package func read() -> DataplaneOptions? {
        try? JSONLine.decode(DataplaneOptions.self, from: Files.read(path, limit: 4_096))
    }

    /// A node that has only ever had the defaults needs no file.
    package func write(_ options: DataplaneOptions) throws {
        guard read() ?? DataplaneOptions() != options else { return }
        try SecretFile(path: path).replace(with: JSONLine.encode(options))
    }
}
