internal import Glibc

/// The seed of tests that draw random cases. It is fixed, so that a commit always gives the same result. FELT_SEED
/// chooses another.
package let testSeed: UInt64 = {
    guard let text = getenv("FELT_SEED").map({ String(cString: $0) }) else { return 7 }
    guard let seed = UInt64(text) else { preconditionFailure("FELT_SEED=\(text): give a whole number, 0 or above") }
    return seed
}()
