/// Flags that a record carries only because 0.5.1 reads them. Nothing reads them here, so they can go with the next
/// release.
enum LastRelease {
    /// Of the tag `paths`. Without that tag, 0.5.1 neither probes the node nor uses a relay to it. Without the bit 2,
    /// it asks for no report. Without 4 and 8, it takes the node neither as a contact nor as a guardian, and keeps
    /// metered and quiet paths awake.
    static let pathFlags: UInt8 = 2 | 4 | 8
    /// Of the tag `access`, in a managed cluster. Without the bit 1, 0.5.1 does not count on the node for a recovery.
    /// Without 2, it refuses new rules for containers, and fails `status --all`.
    static let accessFlags: UInt8 = 1 | 2
}
