internal import Addressing
internal import Dataplane
internal import Glibc
internal import Inspection
internal import POSIX
internal import StateFiles

/// Tells the filter the addresses of the containers that are on Felt's network and on another one. The runtimes'
/// watchers report them in names.d, with --no-names too.
struct ContainerWatch {
    private let files: NameFiles
    private var store: NameStore
    private var watch: FolderWatch?
    private var addresses: Set<AnyIPAddress> = []

    private init(_ files: NameFiles) {
        self.files = files
        store = NameStore(files: files, suffix: "")
    }

    /// Reads the reports before it returns, so that a restart cuts no container off. A thread then follows them.
    static func start(_ files: NameFiles, for members: MemberSets) {
        var first = ContainerWatch(files)
        members.admit(containers: first.read())
        Threads.start {
            var watch = ContainerWatch(files)
            while true {
                members.admit(containers: watch.read())
                watch.sleep()
            }
        }
    }

    private mutating func read() -> Set<AnyIPAddress> {
        if watch?.consumeChanges() != false {
            if watch == nil { watch = try? FolderWatch() }
            if (try? watch?.add(files.sources)) == nil { watch = nil }
            _ = store.readSources()
        }
        _ = store.checkWatchers()
        addresses = store.connectedAddresses(inKernel: ContainerAddresses.read)
        return addresses
    }

    /// No event tells that the folder has appeared, or that a watcher has ended. So the thread looks every second while
    /// that would matter.
    private func sleep() {
        var waited = pollfd(fd: watch?.number ?? -1, events: Int16(POLLIN), revents: 0)
        poll(&waited, 1, watch == nil || !addresses.isEmpty ? 1_000 : -1)
        usleep(NameWorker.pauseMicroseconds)
    }
}
