internal import Addressing
internal import Glibc
internal import Node
internal import Settings

/// subnet.env on a machine where a flannel may be installed later. Both programs write the same path.
///
/// A flannel of another network keeps the file, because its pods cannot start without it. Felt's lease is then only in
/// the run directory. A flannel of this network cannot work beside feltd, so feltd takes the file back. In both cases
/// doctor finds what flannel wrote in `flannel.env`.
struct SharedSubnetFile {
    private let file: SubnetFile
    /// The lease that Felt wrote last, in the run directory.
    private let copy: SubnetFile
    private let flannels: SubnetFile

    init(_ file: SubnetFile, runDirectory: String) {
        func single(_ name: String) -> SubnetFile {
            SubnetFile(path: "\(runDirectory)/\(name)", copy: "\(runDirectory)/\(name)")
        }
        self.file = file
        copy = single("subnet.env")
        flannels = single("flannel.env")
    }

    /// The file that tells which network this instance served before its start.
    /// - Parameter isMember: whether the node has run in this network before. Then a file for another network is
    ///   flannel's, even if a boot has removed Felt's copy.
    func previousLease(beside network: IPv4Block, isMember: Bool) -> SubnetFile {
        let hasRun = isMember || copy.network == network || flannels.network != nil
        guard hasRun, namesOtherNetwork(than: network), file.network != copy.network else { return file }
        _ = recordFlannel()
        return copy
    }

    /// - Returns: whether flannel's lease was found in the file for the first time.
    func write(_ lease: LeaseForRuntimes) throws(RuntimeFileError) -> Bool {
        if namesOtherNetwork(than: lease.network), copy.network == lease.network || flannels.network != nil {
            try copy.write(lease)
            return recordFlannel()
        }
        if flannels.network?.overlaps(lease.network) == false { unlink(flannels.path) }
        let wasPublished = copy.address.map { lease.subnet.contains($0) } ?? false
        let namesOtherSubnet = file.address.map { !lease.subnet.contains($0) } ?? false
        let isFound = wasPublished && namesOtherSubnet && recordFlannel()
        try file.write(lease)
        return isFound
    }

    private func namesOtherNetwork(than network: IPv4Block) -> Bool { file.network?.overlaps(network) == false }

    /// - Returns: whether the record has changed.
    private func recordFlannel() -> Bool {
        let record = RuntimeFile(kind: .subnetFile, path: flannels.path)
        guard let text = RuntimeFile(kind: .subnetFile, path: file.path).text, text != record.text else { return false }
        return (try? record.write(text)) != nil
    }
}

extension DaemonContext {
    var sharedSubnetFile: SharedSubnetFile { SharedSubnetFile(subnetFile, runDirectory: configuration.runDirectory) }
}
