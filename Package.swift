// swift-tools-version: 6.2
import PackageDescription

var settings: [SwiftSetting] = [
    .enableUpcomingFeature("ExistentialAny"),
    .enableUpcomingFeature("MemberImportVisibility"),
    .enableUpcomingFeature("InternalImportsByDefault"),
]
// Set by CI and `make lint`. For everybody else, a newer compiler's warning must not end the build.
if Context.environment["FELT_WARNINGS_ARE_ERRORS"] != nil { settings.append(.treatAllWarnings(as: .error)) }

let argumentParser = Target.Dependency.product(name: "ArgumentParser", package: "swift-argument-parser")
let crypto = Target.Dependency.product(name: "Crypto", package: "swift-crypto")
let hummingbird = Target.Dependency.product(name: "Hummingbird", package: "hummingbird")
let logging = Target.Dependency.product(name: "Logging", package: "swift-log")

/// The values of FELT_BUILD, by which a make target builds only what it runs. Each keeps these programs, perhaps the unit
/// tests, and what they depend on. The builds share their products. With `--product`, the programs would wait for each
/// other.
let partialBuilds: [String: (programs: [String], hasUnitTests: Bool)] = [
    "demo": (["feltd", "leasectl"], false),
    "programs": (["feltd", "leasectl", "felt-web"], false),
    "test": (["feltd", "leasectl"], true),
    "arm64-test": (["feltd", "leasectl", "felt-sim"], true),
]
let partialBuild = Context.environment["FELT_BUILD"].map { name in
    guard let build = partialBuilds[name] else {
        fatalError("FELT_BUILD=\(name): choose from \(partialBuilds.keys.sorted())")
    }
    return build
}
let hasWebServer = partialBuild?.programs.contains("felt-web") ?? true
/// The make targets index only the tests, into this folder, because SwiftPM needs that.
let testIndex = Context.environment["FELT_TEST_INDEX"]

let webServer: [Package.Dependency] = [
    .package(url: "https://github.com/apple/swift-http-types", exact: "1.8.0", traits: []),
    .package(url: "https://github.com/apple/swift-nio", exact: "2.101.2"),
    .package(url: "https://github.com/apple/swift-nio-extras", exact: "1.35.2"),
    .package(url: "https://github.com/hummingbird-project/hummingbird", exact: "2.28.1", traits: []),
]

let package = Package(
    name: "felt",
    products: [
        .executable(name: "feltd", targets: ["feltd"]),
        .executable(name: "leasectl", targets: ["leasectl"]),
        .executable(name: "felt-web", targets: ["felt-web"]),
        .executable(name: "felt-sim", targets: ["felt-sim"]),
        .executable(name: "check-ledger", targets: ["Exploration"]),
    ],
    dependencies: [
        .package(url: "https://github.com/apple/swift-argument-parser", exact: "1.8.2"),
        .package(url: "https://github.com/apple/swift-crypto", exact: "4.5.2"),
        .package(url: "https://github.com/apple/swift-log", exact: "1.16.2"),
    ] + (hasWebServer ? webServer + [.package(path: "Packaging/Pins")] : []),
    // Each folder of Sources is a layer. A target depends on its own layer and on those above it in this list; Proof is
    // for tests. It links the machine's modules for their plans and values, but opens no socket.
    targets: [
        // System: C headers and system libraries, and files and processes in Swift.
        .target(name: "CLinux", path: "Sources/System/CLinux"),
        .target(name: "POSIX", dependencies: ["CLinux"], path: "Sources/System/POSIX"),
        .systemLibrary(name: "CRelease", path: "Sources/System/CRelease"),
        .systemLibrary(
            name: "CNetlink", path: "Sources/System/CNetlink", pkgConfig: "libmnl", providers: [.apt(["libmnl-dev"])]),
        .systemLibrary(
            name: "CSQLite", path: "Sources/System/CSQLite", pkgConfig: "sqlite3",
            providers: [.apt(["libsqlite3-dev"])]),

        // Cluster: what all machines agree on. Pure: no socket, clock or file.
        .target(name: "Addressing", path: "Sources/Cluster/Addressing"),
        .target(name: "LeaseLedger", dependencies: ["Addressing"], path: "Sources/Cluster/LeaseLedger"),
        .target(name: "Access", dependencies: ["Addressing", "LeaseLedger"], path: "Sources/Cluster/Access"),
        .target(name: "Paths", dependencies: ["Addressing", "LeaseLedger"], path: "Sources/Cluster/Paths"),
        .target(
            name: "Gossip", dependencies: ["Addressing", "LeaseLedger", "Access", "Paths"],
            path: "Sources/Cluster/Gossip"),
        .target(name: "Names", dependencies: ["Addressing", "LeaseLedger", "Gossip"], path: "Sources/Cluster/Names"),
        .target(name: "DataPath", dependencies: ["Addressing", "LeaseLedger"], path: "Sources/Cluster/DataPath"),

        // Machine: this machine's disk and kernel.
        .target(name: "Formats", dependencies: ["POSIX", "Addressing"], path: "Sources/Machine/Formats"),
        .target(
            name: "LeaseStore", dependencies: ["POSIX", "CSQLite", "Addressing", "LeaseLedger", crypto],
            path: "Sources/Machine/LeaseStore"),
        .target(
            name: "Netlink", dependencies: ["CLinux", "POSIX", "CNetlink", "Addressing"],
            path: "Sources/Machine/Netlink"),
        .target(
            name: "Dataplane", dependencies: ["POSIX", "Addressing", "LeaseLedger", "DataPath", "Netlink"],
            path: "Sources/Machine/Dataplane"),
        .target(
            name: "StateFiles",
            dependencies: ["POSIX", "Addressing", "LeaseLedger", "Formats", "LeaseStore", "Netlink", "Dataplane"],
            path: "Sources/Machine/StateFiles"),

        // Daemon: the pure node that connects all parts, the event loop around it, and its socket for clients.
        .target(name: "Problems", dependencies: ["Addressing", "Formats"], path: "Sources/Daemon/Problems"),
        .target(
            name: "ControlAPI", dependencies: ["POSIX", "CRelease", "Addressing", "Formats", "Problems"],
            path: "Sources/Daemon/ControlAPI"),
        .target(
            name: "Health", dependencies: ["Addressing", "Formats", "Problems", "ControlAPI"],
            path: "Sources/Daemon/Health"),
        .target(
            name: "Inspection",
            dependencies: [
                "POSIX", "Addressing", "LeaseLedger", "DataPath", "Formats", "LeaseStore", "Netlink", "Dataplane",
                "StateFiles", "Problems", "ControlAPI", "Health",
            ],
            path: "Sources/Daemon/Inspection"),
        .target(
            name: "Routing",
            dependencies: [
                "Addressing", "LeaseLedger", "Access", "Paths", "Gossip", "DataPath", "Netlink", "Dataplane",
                "Problems", "ControlAPI", "Health",
            ],
            path: "Sources/Daemon/Routing"),
        .target(
            name: "Keys",
            dependencies: ["POSIX", "Addressing", "LeaseLedger", "Formats", "LeaseStore", crypto],
            path: "Sources/Daemon/Keys"),
        .target(
            name: "Settings",
            dependencies: [
                "POSIX", "Addressing", "LeaseLedger", "Formats", "LeaseStore", "Dataplane", "ControlAPI", "Keys",
                logging,
            ], path: "Sources/Daemon/Settings"),
        .target(
            name: "Node",
            dependencies: [
                "Addressing", "LeaseLedger", "Access", "Paths", "Gossip", "Names", "DataPath", "Formats", "LeaseStore",
                "Netlink", "Dataplane", "StateFiles", "Problems", "ControlAPI", "Health", "Inspection", "Routing",
                "Keys", "Settings", crypto, logging,
            ], path: "Sources/Daemon/Node"),
        .target(
            name: "Agent",
            dependencies: [
                "CLinux", "POSIX", "Addressing", "LeaseLedger", "Access", "Paths", "Gossip", "Names", "DataPath",
                "Formats", "LeaseStore", "Netlink", "Dataplane", "StateFiles", "Problems", "ControlAPI", "Health",
                "Inspection", "Routing", "Keys", "Settings", "Node", crypto, logging,
            ], path: "Sources/Daemon/Agent"),
        .executableTarget(
            name: "feltd",
            dependencies: [
                "CLinux", "POSIX", "Addressing", "Formats", "LeaseStore", "StateFiles", "Problems", "ControlAPI",
                "Health", "Inspection", "Keys", "Settings", "Node", "Agent", argumentParser, logging,
            ],
            path: "Sources/Daemon/feltd"),

        // Tools: for people.
        .target(
            name: "Diagnosis",
            dependencies: [
                "CLinux", "POSIX", "Addressing", "LeaseLedger", "Formats", "LeaseStore", "Netlink", "Dataplane",
                "StateFiles", "Problems", "ControlAPI", "Health", "Inspection",
            ], path: "Sources/Tools/Diagnosis"),
        .target(
            name: "Documents",
            dependencies: ["POSIX", "Addressing", "LeaseLedger", "Formats", "LeaseStore", "ControlAPI"],
            path: "Sources/Tools/Documents"),
        .target(name: "Terminal", dependencies: ["POSIX", "Formats"], path: "Sources/Tools/Terminal"),
        .target(
            name: "Runtimes",
            dependencies: [
                "POSIX", "Addressing", "Formats", "LeaseStore", "Netlink", "Dataplane", "StateFiles", "Problems",
                "ControlAPI", "Inspection", "Diagnosis", "Documents", "Terminal",
            ], path: "Sources/Tools/Runtimes"),
        .target(
            name: "Alerts",
            dependencies: [
                "POSIX", "Addressing", "Formats", "Problems", "ControlAPI", "Health", "Inspection", "Terminal",
            ], path: "Sources/Tools/Alerts"),
        .target(
            name: "NameService",
            dependencies: [
                "POSIX", "Addressing", "Formats", "Netlink", "Dataplane", "StateFiles", "ControlAPI", "Inspection",
                "Terminal",
            ], path: "Sources/Tools/NameService"),
        .executableTarget(
            name: "leasectl",
            dependencies: [
                "POSIX", "Addressing", "LeaseLedger", "Formats", "LeaseStore", "Netlink", "Dataplane", "StateFiles",
                "Problems", "ControlAPI", "Health", "Inspection", "Diagnosis", "Documents", "Terminal", "Runtimes",
                "Alerts", "NameService", argumentParser,
            ], path: "Sources/Tools/leasectl"),
        .target(
            name: "WebView", dependencies: ["Addressing", "Formats", "Problems", "ControlAPI", "Health"],
            path: "Sources/Tools/WebView",
            resources: ["felt.css", "felt.js", "felt.svg"].map { .embedInCode("Assets/\($0)") }),
        .executableTarget(
            name: "felt-web",
            dependencies: [
                "WebView", "ControlAPI", "Addressing", "Pins", hummingbird, argumentParser, logging,
                .product(name: "HTTPTypes", package: "swift-http-types"),
                .product(name: "HummingbirdCore", package: "hummingbird"),
                .product(name: "NIOCore", package: "swift-nio"),
                .product(name: "NIOHTTPTypes", package: "swift-nio-extras"),
            ], path: "Sources/Tools/felt-web"),

        // Proof: what tests the cluster on virtual time.
        .target(
            name: "Simulation", dependencies: ["Addressing", "LeaseLedger", "Gossip", "Access", "Paths"],
            path: "Sources/Proof/Simulation"),
        .target(
            name: "PathSimulation",
            dependencies: [
                "Addressing", "LeaseLedger", "Gossip", "Access", "Paths", "DataPath", "Dataplane", "Netlink",
                "ControlAPI", "Routing", "Simulation", "Names", "LeaseStore", "Problems", "Health", "Keys", "Settings",
                "Node",
            ], path: "Sources/Proof/PathSimulation"),
        .executableTarget(
            name: "Exploration", dependencies: ["Addressing", "LeaseLedger", "Gossip", "Access", "Simulation"],
            path: "Sources/Proof/Exploration"),
        .executableTarget(
            name: "felt-sim", dependencies: ["Simulation", "PathSimulation", "LeaseLedger", argumentParser],
            path: "Sources/Proof/felt-sim", exclude: ["scenarios.sh"]),

        .executableTarget(
            name: "bench-entries", dependencies: ["Dataplane", "LeaseLedger", "Addressing"], path: "Benchmarks/entries"),

        .target(name: "TestSeed", path: "Tests/TestSeed"),
        .target(
            name: "TestSupport", dependencies: ["ControlAPI", "Addressing", "Formats", "Problems"],
            path: "Tests/TestSupport"),
        // These two hold no tests. They import Testing, which a static release build lacks.
        .testTarget(name: "TestNeeds"),
        .testTarget(name: "NetworkTestSupport", dependencies: ["CLinux", "TestNeeds"]),

        .testTarget(name: "AddressingTests", dependencies: ["Addressing", "NetworkTestSupport"]),
        .testTarget(name: "LeaseLedgerTests", dependencies: ["LeaseLedger", "Addressing"]),
        .testTarget(name: "PathsTests", dependencies: ["Paths", "LeaseLedger", "Addressing"]),
        .testTarget(name: "DataPathTests", dependencies: ["DataPath", "LeaseLedger", "Addressing"]),
        .testTarget(
            name: "GossipTests",
            dependencies: ["Gossip", "Access", "Paths", "Names", "Simulation", "LeaseLedger", "Addressing"]),
        .testTarget(
            name: "LeaseStoreTests",
            dependencies: [
                "LeaseStore", "LeaseLedger", "Addressing", "POSIX", "CSQLite", "NetworkTestSupport", crypto,
            ]),
        .testTarget(name: "NetlinkTests", dependencies: ["Netlink", "Addressing", "NetworkTestSupport"]),
        .testTarget(
            name: "DataplaneTests",
            dependencies: [
                "Dataplane", "Netlink", "LeaseLedger", "Addressing", "NetworkTestSupport", "POSIX", "DataPath",
            ]),
        .testTarget(
            name: "InspectionTests",
            dependencies: [
                "Inspection", "Dataplane", "Netlink", "LeaseLedger", "LeaseStore", "Addressing", "ControlAPI",
                "NetworkTestSupport", "POSIX", "Formats", "Problems", "Health", "StateFiles",
            ]),
        .testTarget(
            name: "ControlAPITests",
            dependencies: ["ControlAPI", "Addressing", "POSIX", "TestSupport", "Formats", "Problems", "Health"]),
        .testTarget(
            name: "WebViewTests",
            dependencies: ["WebView", "ControlAPI", "Addressing", "TestSupport", "Formats", "Problems", "Health"]),
        .testTarget(
            name: "RoutingTests",
            dependencies: [
                "Routing", "Gossip", "Paths", "DataPath", "Dataplane", "LeaseLedger", "Addressing", "ControlAPI",
                "Problems",
            ]),
        .testTarget(
            name: "AgentTests",
            dependencies: [
                "Agent", "Routing", "Gossip", "Access", "Paths", "LeaseLedger", "LeaseStore", "Dataplane", "Addressing",
                "ControlAPI", "POSIX", "Simulation", "NetworkTestSupport", "Names", "DataPath", "Formats", "Problems",
                "Inspection", "Health", "StateFiles", "Keys", "Settings", "Node", "feltd", crypto, logging,
            ]),
        .testTarget(
            name: "DiagnosisTests",
            dependencies: [
                "Diagnosis", "Addressing", "ControlAPI", "POSIX", "TestSupport", "Formats", "Dataplane", "Problems",
                "Health", "Inspection", "Netlink",
            ]),
        .testTarget(
            name: "LeasectlTests",
            dependencies: [
                "leasectl", "ControlAPI", "Documents", "Inspection", "LeaseStore", "LeaseLedger", "Addressing", "POSIX",
                "TestSupport", "Formats", "Problems", "Health", "NameService", "StateFiles", "Terminal", "Runtimes",
                "Alerts", argumentParser,
            ]),
        .testTarget(
            name: "IntegrationTests",
            dependencies: [
                "Addressing", "LeaseLedger", "LeaseStore", "Gossip", "Agent", "POSIX", "CLinux", "ControlAPI",
                "TestSupport", "Formats", "Problems", "StateFiles", "Keys", "Settings", "Inspection",
            ],
            path: "Integration",
            exclude: [
                "demo.py", "with-wireguard", "side-by-side", "FaultInjection", "Chaos", "feltlab", "PathMatrix",
                "arm64", "Containers/unpack-debian", "Containers/unpack-oldest", "Containers/start-kubernetes",
                "Guests/camera.py", "BusyMachine", "Verdicts",
            ]),
    ],
    swiftLanguageModes: [.v6]
)

let fuzzed: [Target.Dependency] = [
    "Agent", "Addressing", "ControlAPI", "Documents", "Gossip", "Access", "Paths", "Names", "LeaseLedger", "LeaseStore",
    "Netlink", "CSQLite", "Routing", "Formats", "Keys", "Settings", "NameService", "Node",
]

// libFuzzer's driver is linked, and the code instrumented, only for `make fuzz`. Without the address sanitizer it
// cannot see how much is allocated at once.
var settingsOfAll = settings
if Context.environment["FELT_FUZZ"] != nil {
    settingsOfAll.append(.unsafeFlags(["-sanitize=fuzzer,address"]))
    package.products.append(.executable(name: "felt-fuzz", targets: ["FuzzDriver"]))
    package.targets += [
        .systemLibrary(name: "CFuzzer", path: "Fuzz/CFuzzer"),
        .executableTarget(
            name: "FuzzDriver",
            dependencies: fuzzed + ["CFuzzer"],
            path: "Fuzz/Driver", linkerSettings: [.unsafeFlags(["-sanitize=fuzzer,address", "-use-ld=lld"])]),
    ]
} else {
    package.targets.append(
        .testTarget(
            name: "FuzzTests", dependencies: fuzzed, path: "Fuzz", exclude: ["CFuzzer", "Corpus", "Driver/main.swift"]))
}

for target in package.targets where target.name.hasSuffix("Tests") { target.dependencies += ["TestNeeds", "TestSeed"] }

if let partialBuild {
    let unitTests = package.targets.filter { $0.type == .test && $0.name != "IntegrationTests" }.map(\.name)
    var pending = partialBuild.programs + (partialBuild.hasUnitTests ? unitTests : [])
    var kept: Set<String> = []
    while let name = pending.popLast() {
        guard kept.insert(name).inserted, let target = package.targets.first(where: { $0.name == name }) else {
            continue
        }
        for case .byNameItem(let dependency, _) in target.dependencies { pending.append(dependency) }
    }
    package.products.removeAll { !kept.contains($0.name) }
    package.targets.removeAll { !kept.contains($0.name) }
}

// Without optimisation the tests would need ten times as long for the clusters that they simulate. The demo saves that
// work. A later `make test` compiles these modules again, but none that import them; whole-module mode would end that.
let isDemo = Context.environment["FELT_BUILD"] == "demo"
let optimised = isDemo ? [] : ["Addressing", "LeaseLedger", "Paths", "Gossip", "Simulation"]

for target in package.targets where target.type != .system && target.name != "CLinux" {
    target.swiftSettings = settingsOfAll
    if optimised.contains(target.name) {
        target.swiftSettings?.append(.unsafeFlags(["-O"], .when(configuration: .debug)))
    }
    if let testIndex, target.type == .test {
        target.swiftSettings?.append(.unsafeFlags(["-index-store-path", testIndex, "-index-ignore-system-modules"]))
    }
}
