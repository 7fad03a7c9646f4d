internal import Addressing
internal import Formats
internal import POSIX
internal import Problems

/// A flannel that was installed after Felt, such as that of k3s.
enum FlannelChecks {
    static func subnetFile(_ facts: Facts) -> Finding? {
        guard let (flannels, record) = facts.flannelLease, let network = facts.network else { return nil }
        guard !flannels.overlaps(network) else {
            return Finding(
                .flannelNetwork,
                what: "flannel has taken a subnet of \(flannels), which overlaps the cluster's network",
                why: "feltd restores its own routes and its subnet file, so flannel's pods do not work.",
                fix: .run("rm \(record.asShellWord)", note: "once flannel is removed, or has another network"))
        }
        let ownFile = Files.parent(of: record) + "/lease.env"
        return Finding(
            .flannelFile, what: "flannel has written its network \(flannels) into feltd's subnet file",
            why: "feltd leaves the file to flannel. A runtime that reads it gives containers flannel's addresses.",
            fix: .run(
                "\(.up) --subnet-file \(ownFile.asShellWord)", note: "and give that flag to leasectl network, too"))
    }

    static func device(_ facts: Facts) -> [Finding] {
        guard let network = facts.network else { return [] }
        return facts.tunnelAddresses.filter { !network.contains($0.block) }.map { address in
            Finding(
                .flannelDevice, subject: address.device,
                what: "\(address.device) also has \(address.text), so another network such as flannel's uses it",
                why:
                    "The machine connects to flannel's pods on other nodes from Felt's address, and gets no answer. If flannel "
                    + "starts first after a boot, feltd does not start.",
                fix: .run(
                    "ip address del \(address.text) dev \(address.device.asShellWord)",
                    note: "once flannel has another VNI or backend, such as k3s's --flannel-backend=host-gw"))
        }
    }
}
