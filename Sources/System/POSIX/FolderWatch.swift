internal import Glibc

/// Notices when files in folders are written, renamed or removed (inotify(7)). It does not say which.
package final class FolderWatch {
    private let descriptor: Descriptor

    package init() throws(SystemFailure) {
        let number = try systemCall("inotify_init1") { Int(inotify_init1(O_CLOEXEC | O_NONBLOCK)) }
        descriptor = Descriptor(owning: Int32(number))
    }

    /// The inotify descriptor, for poll(2).
    package var number: Int32 { descriptor.number }

    /// Watches a folder until it is removed. Adding it twice does no harm.
    package func add(_ folder: String, removalsOnly: Bool = false) throws(SystemFailure) {
        let removals = IN_DELETE | IN_DELETE_SELF | IN_MOVE_SELF
        let others = IN_CLOSE_WRITE | IN_CREATE | IN_MOVED_FROM | IN_MOVED_TO | IN_ATTRIB
        try systemCall("inotify_add_watch") {
            Int(inotify_add_watch(number, folder, UInt32(removalsOnly ? removals : removals | others)))
        }
    }

    /// Whether anything has changed since the last call.
    package func consumeChanges() -> Bool {
        withUnsafeTemporaryAllocation(byteCount: 16 << 10, alignment: 8) { read(number, $0.baseAddress, $0.count) > 0 }
    }
}
