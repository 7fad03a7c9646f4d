internal import Formats
internal import Glibc
internal import POSIX

/// The containers of Nomad, Kubernetes and other users of libcni, which keeps a file for each of them.
struct CNINames: NameSource {
    var folder = "/var/lib/cni/results"

    func subscribe() throws -> Subscription {
        let watch = try FolderWatch()
        try watch.add(folder)
        return Subscription(Descriptor(owning: withExtendedLifetime(watch) { dup(watch.number) }))
    }

    func list() -> NameListing {
        let results = Files.entries(of: folder).compactMap { try? JSONValue(parsing: Files.read("\(folder)/\($0)")) }
        return NameListing(addresses: results.flatMap(Self.containers).withSiblingsFromKernel())
    }

    private static func containers(in cached: JSONValue) -> [NamedAddress] {
        // The files survive a power cut, but their namespaces do not. libcni before 1.2 names those only as sandboxes.
        let namespaces = [cached["netns"]] + (cached["result"]?["interfaces"]?.elements ?? []).map { $0["sandbox"] }
        guard namespaces.compactMap({ $0?.string }).contains(where: Files.exists) else { return [] }
        func argument(_ key: String) -> String? {
            cached["cniArgs"]?.elements.map(\.elements).first { $0.first == .string(key) }?.last?.string
        }
        let pod = argument("K8S_POD_NAME") ?? ""
        var names = [pod]
        // podman passes the container's name as its namespace, too.
        if let space = argument("K8S_POD_NAMESPACE"), !pod.isEmpty, !["", "default", pod].contains(space) {
            names = ["\(space)-\(pod)"]
        }
        // The allocations of one group are replicas.
        var isShared = false
        if let job = argument("NOMAD_JOB_ID"), let group = argument("NOMAD_GROUP_NAME") {
            names = ["\(job)-\(group)"]
            isShared = true
        }
        return (cached["result"]?["ips"]?.elements ?? []).compactMap { $0["address"]?.string }.map { block in
            NamedAddress(address: String(block.prefix { $0 != "/" }), names: names, isShared: isShared)
        }
    }
}
