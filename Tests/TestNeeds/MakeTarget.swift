/// The make targets that select integration tests by their traits.
///
/// A test belongs to the last target in this list that provides one of its needs. An integration test belongs at least to
/// `integration-test`. So no test is left without a target.
package enum MakeTarget: String, CaseIterable, Comparable, Sendable {
    case test
    case integration = "integration-test"
    case testAll = "test-all"
    case wireGuard = "wireguard-test"
    case newestRuntimes = "newest-runtimes-test"
    case applications = "applications-test"
    case devicePrograms = "device-programs-test"
    case firewallPrograms = "firewall-programs-test"
    case formerRelease = "former-release-test"
    /// The test is not meant for the programs of this run, such as those with a sanitizer. Another run has it.
    case anotherRun = "another-run"

    // These only repeat tests of other targets.
    case oldNFT = "old-nft-sample"
    case freshSeeds = "fresh-seeds"

    package static func < (left: Self, right: Self) -> Bool {
        allCases.prefix { $0 != right }.contains(left)
    }
}
