import Testing

/// Real feltd processes in network namespaces, with real routes and packets. They run one at a time. `make test-all`
/// runs them, and `swift test` skips them.
///
/// The time limit only ends a test that hangs. A test that starts many programs takes four times as long on a busy
/// machine as on an idle one.
@Suite(.serialized, .timeLimit(.minutes(12)), LabScope()) enum Integration {}
