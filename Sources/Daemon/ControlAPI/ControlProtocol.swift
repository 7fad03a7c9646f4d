internal import Addressing
internal import CRelease
package import Formats
package import Problems

/// The version and the limits of the control socket's protocol: one JSON object a line, UTF-8.
///
///     → {"id":1,"method":"get","params":{"node":"alpha"}}
///     ← {"id":1,"result":{…}}          or  {"id":1,"error":{"code":"notFound","message":"…"}}
///
/// The daemon answers `watch` with a stream of lines under the same id until the client closes the connection. That
/// connection accepts no other request.
package enum ControlProtocol {
    package static let version = 1
    /// The release of this code.
    package static var release: String { String(cString: felt_release()) }
    /// Bytes of a request line. A longer one is answered with an error, and the connection closed.
    package static let maxRequestBytes = 512 << 10
    /// The end of feltd's message about what it waits for, while it opens the store.
    package static let disk = "the disk"
    /// Bytes of an answer line that a client reads: enough for the leases of 100,000 nodes.
    package static let maxAnswerBytes = 64 << 20
}

/// A method's name, with the types of its parameters and result. A new method needs a constant in `ControlMethods`, a
/// handler in the daemon's registry, and a command.
package struct ControlMethod<Parameters: Codable & Sendable, Result: Codable & Sendable>: Sendable {
    package let name: String
    /// Properties of `Parameters` that mean nothing to this method.
    let unused: [String]

    package init(_ name: String, without unused: String...) {
        self.name = name
        self.unused = unused
    }
}

/// The methods of this release.
package enum ControlMethods {
    /// The daemon's release, protocol and methods. Optional.
    package static let hello = ControlMethod<NoParameters, VersionInfo>("hello")
    package static let version = ControlMethod<NoParameters, VersionInfo>("version")
    package static let list = ControlMethod<NoParameters, [LeaseInfo]>("list")
    package static let get = ControlMethod<LeaseSelection, LeaseInfo>("get")
    package static let members = ControlMethod<NoParameters, [MemberInfo]>("members")
    package static let status = ControlMethod<NoParameters, StatusInfo>("status")
    /// Asks every live member for its status, or one of them.
    package static let fleet = ControlMethod<FleetRequest, [MachineReport]>("fleet")
    /// The entries that this node's kernel should hold for its peers: for one subnet, or for all of them.
    package static let dataplane = ControlMethod<LeaseSelection, DataplaneInfo>("dataplane")
    /// Has a peer send test packets to containers of this machine.
    package static let testPackets = ControlMethod<TestPacketRequest, TestPacketInfo>("testPackets")
    /// Starts a test of the paths to all peers. `members` shows when it has ended.
    package static let testPaths = ControlMethod<NoParameters, [MemberInfo]>("testPaths")
    package static let names = ControlMethod<NameSelection, NamePage>("names")
    /// Has queries for containers' names diverted to --dns-port.
    package static let serveNames = ControlMethod<NoParameters, NamesStatus>("serveNames")
    package static let token = ControlMethod<NoParameters, TokenInfo>("token")
    package static let keyList = ControlMethod<NoParameters, KeyRingInfo>("keyList")
    package static let keyExport = ControlMethod<NoParameters, KeyFileInfo>("keyExport")
    package static let access = ControlMethod<NoParameters, AccessInfo>("access")
    package static let guests = ControlMethod<NoParameters, GuestsInfo>("guests")
    // Operations. Each takes `dryRun`, and refuses parameters that it does not know.
    package static let keyAdd = ControlMethod<KeyAddition, KeyAddedInfo>("keyAdd")
    package static let keyUse = ControlMethod<KeyChoice, KeyRingInfo>("keyUse")
    package static let keyRemove = ControlMethod<KeyChoice, KeyRingInfo>("keyRemove")
    package static let nodeBan = ControlMethod<LeaseRequest, BanInfo>("nodeBan", without: "subnet", "successor")
    package static let reserve = ControlMethod<LeaseRequest, LeaseChange>("reserve", without: "successor")
    package static let release = ControlMethod<LeaseRequest, LeaseChange>("release", without: "subnet", "successor")
    package static let revoke = ControlMethod<LeaseRequest, LeaseChange>("revoke", without: "successor")
    package static let drain = ControlMethod<LeaseRequest, LeaseChange>("drain", without: "subnet", "successor")
    package static let leave = ControlMethod<LeaseRequest, LeaseChange>("leave", without: "subnet", "successor")
    package static let replaceNode = ControlMethod<LeaseRequest, LeaseChange>("replaceNode", without: "subnet")
    package static let forgetNode = ControlMethod<LeaseRequest, LeaseChange>(
        "forgetNode", without: "subnet", "successor")
    package static let accessEnable = ControlMethod<RecoveryRequest, AccessResult>(
        "accessEnable", without: "force", "local", "replace", "newRecoveryCode")
    package static let accessRecover = ControlMethod<RecoveryRequest, AccessResult>("accessRecover")
    package static let recoveryLine = ControlMethod<RecoveryRequest, AccessResult>(
        "recoveryLine", without: "recoveryCode", "force", "local", "replace", "newRecoveryCode")
    package static let invite = ControlMethod<InvitationRequest, AccessResult>("invite")
    package static let inviteCancel = ControlMethod<InvitationChoice, AccessResult>("inviteCancel")
    package static let nodeApprove = ControlMethod<MachineRequest, AccessResult>(
        "nodeApprove", without: "groups", "recoveryCode", "local")
    package static let nodeRemove = ControlMethod<MachineRequest, AccessResult>(
        "nodeRemove", without: "groups", "replace", "undoRemoval")
    package static let nodeGroups = ControlMethod<MachineRequest, AccessResult>(
        "nodeGroups", without: "recoveryCode", "local", "replace", "undoRemoval", "force")
    package static let nodeAcceptNames = ControlMethod<MachineList, AccessResult>("nodeAcceptNames")
    package static let allow = ControlMethod<RuleRequest, AccessResult>("allow")
    package static let accessApply = ControlMethod<AccessFileRequest, AccessResult>("accessApply")
    package static let accessExport = ControlMethod<NoParameters, AccessExport>("accessExport")
    package static let deviceAdd = ControlMethod<DeviceRequest, DeviceChange>("deviceAdd")
    package static let deviceRemove = ControlMethod<GuestChoice, DeviceChange>("deviceRemove")
    package static let clientAdd = ControlMethod<ClientRequest, ClientChange>("clientAdd")
    package static let clientRemove = ControlMethod<GuestChoice, ClientChange>("clientRemove")
    package static let guestResume = ControlMethod<GuestChoice, GuestChange>("guestResume")
    package static let explain = ControlMethod<LeaseSelection, Explanation>("explain")
    package static let events = ControlMethod<EventSelection, [EventInfo]>("events")
    /// The control server itself answers it.
    package static let watch = ControlMethod<NoParameters, EventInfo>("watch")

    /// The methods for members of the socket's group. The others change something or reveal a secret: they are for root
    /// and the daemon's own user.
    package static let forReaders: Set<String> = [
        hello.name, version.name, list.name, get.name, members.name, status.name, watch.name, dataplane.name,
        explain.name, events.name, keyList.name, names.name, access.name, fleet.name, guests.name,
        accessExport.name,
    ]

    static func mayChangeState(_ method: String) -> Bool {
        !forReaders.contains(method) && method != token.name && method != keyExport.name
    }
}

package struct NoParameters: Codable, Hashable, Sendable {
    package init() {}
}

/// Why a request was refused: a message that says what to do, and a code for programs.
package struct ControlError: Error, Codable, Hashable, Sendable, CustomStringConvertible {
    package struct Code: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        package static let notFound = Code(rawValue: "notFound")
        package static let conflict = Code(rawValue: "conflict")
        package static let unhealthy = Code(rawValue: "unhealthy")
        package static let poolExhausted = Code(rawValue: "poolExhausted")
        /// The client may only read.
        package static let notPermitted = Code(rawValue: "notPermitted")
        /// `nodeRemove` names the admin.
        package static let needsRecoveryCode = Code(rawValue: "needsRecoveryCode")
        package static let badRequest = Code(rawValue: "badRequest")
        package static let unknownMethod = Code(rawValue: "unknownMethod")
        /// The daemon cannot answer now: it starts, stops, or has too many clients.
        package static let unavailable = Code(rawValue: "unavailable")
        package static let timedOut = Code(rawValue: "timedOut")
        package static let failed = Code(rawValue: "failed")
    }

    package var code: Code
    package var message: String
    /// The problems of a feltd that is still starting.
    package var codes: ProblemList?
    /// True if each command in the message has the instance of its machine. Otherwise all are for this machine.
    package var namesInstances: Bool?
    /// A line for each fault of a request that has several.
    package var details: [String]?

    package init(_ code: Code, _ message: String) {
        self.code = code
        self.message = message
    }

    package var description: String { message }
}

/// A request whose parameters have not been decoded yet.
package struct ControlRequest: Sendable {
    package var id: Int64
    package var method: String
    package var params: JSONValue?
    /// Keys beside the three above.
    private var strayKeys: [String] = []

    private struct Header: Decodable {
        let id: Int64
        let method: String
    }

    init<Parameters: Encodable>(id: Int64, method: String, _ parameters: Parameters) throws {
        self.id = id
        self.method = method
        params = try JSONValue(encoding: parameters)
    }

    /// The request as one line of JSON, without a line break at its end.
    package var line: String {
        JSONValue.object(["id": .number(id), "method": .string(method), "params": params ?? .object([:])]).line
    }

    /// Parses one line.
    package init(line: some Collection<UInt8>) throws(ControlError) {
        do {
            let (tree, header) = (try JSONValue(parsing: line), try JSONLine.decode(Header.self, from: line))
            id = header.id
            method = header.method
            params = tree["params"] == .null ? nil : tree["params"]
            strayKeys = tree.members.map(\.key).filter { !["id", "method", "params", "jsonrpc"].contains($0) }
        } catch {
            throw ControlError(
                .badRequest,
                "bad request: \(JSONLine.explain(error)); write {\"id\":1,\"method\":\"list\"} on one line")
        }
    }

    /// Throws if the request has a key that its method would ignore: it may be a misspelt `dryRun`.
    fileprivate func checkKeys(of parameters: Any, without unused: [String]) throws(ControlError) {
        let known = Mirror(reflecting: parameters).children.compactMap(\.label).filter { !unused.contains($0) }
        let unknown = params?.members.first { !known.contains($0.key) && $0.value != .null }
        guard let key = strayKeys.first ?? unknown?.key else { return }
        throw ControlError(
            .badRequest,
            "\(quoted(method)) does not take \(quoted(key)) there, and has changed nothing; its \"params\" are "
                + known.joined(separator: ", "))
    }

    /// Missing parameters are the same as {}.
    package func parameters<Value: Decodable>(as _: Value.Type = Value.self) throws(ControlError) -> Value {
        do {
            return try JSONLine.decode(Value.self, from: (params ?? .object([:])).line.utf8)
        } catch {
            throw ControlError(.badRequest, "bad params of \(quoted(method)): \(JSONLine.explain(error))")
        }
    }
}

/// An answer, before it gets the id of its request.
package enum ControlReply: Sendable {
    /// JSON on one line.
    case result([UInt8])
    case failure(ControlError)

    /// Encodes a result. One that cannot be encoded becomes a failure.
    package init(_ result: some Encodable) {
        do {
            self = .result(try JSONLine.encode(result))
        } catch {
            self = .failure(ControlError(.failed, "the result could not be written as JSON: \(error)"))
        }
    }

    /// The whole line with its line break.
    /// - Parameter id: Nil if the request's id could not be read.
    package func line(id: Int64?) -> [UInt8] {
        let (key, json) =
            switch self {
            case .result(let json): ("result", json)
            case .failure(let error): ("error", (try? JSONLine.encode(error)) ?? [])
            }
        return Array("{\"id\":\(id.map(String.init) ?? "null"),\"\(key)\":".utf8) + json + Array("}\n".utf8)
    }
}

/// The daemon's handlers, one for each method. Decodes parameters, encodes results, and refuses unknown methods.
package struct ControlRegistry: Sendable {
    private let release: String
    private var handlers: [String: @Sendable (ControlRequest) async throws -> ControlReply] = [:]

    package init(release: String = ControlProtocol.release) {
        self.release = release
    }

    /// Registers `body` for `method`. The client sees an error that is not a `ControlError` as `failed`.
    package mutating func on<Parameters, Result>(
        _ method: ControlMethod<Parameters, Result>,
        _ body: @escaping @Sendable (Parameters) async throws -> Result
    ) {
        handlers[method.name] = { request in
            let parameters = try request.parameters(as: Parameters.self)
            if ControlMethods.mayChangeState(method.name) {
                try request.checkKeys(of: parameters, without: method.unused)
            }
            return ControlReply(try await body(parameters))
        }
    }

    /// Registers `body` for a method without parameters.
    package mutating func on<Result>(
        _ method: ControlMethod<NoParameters, Result>, _ body: @escaping @Sendable () async throws -> Result
    ) {
        on(method) { _ in try await body() }
    }

    package var methods: [String] {
        (handlers.keys + [ControlMethods.hello.name, ControlMethods.version.name, ControlMethods.watch.name]).sorted()
    }

    /// Answers any request but `watch`.
    package func answer(_ request: ControlRequest) async -> ControlReply {
        if [ControlMethods.hello.name, ControlMethods.version.name].contains(request.method) {
            return ControlReply(VersionInfo(version: release, methods: methods))
        }
        guard let handler = handlers[request.method] else {
            return .failure(
                ControlError(
                    .unknownMethod,
                    """
                    feltd \(release) has no method \(quoted(request.method)); \
                    it has \(methods.joined(separator: ", "))
                    """))
        }
        do {
            return try await handler(request)
        } catch let error as ControlError {
            return .failure(error)
        } catch {
            return .failure(ControlError(.failed, "\(error)"))
        }
    }
}
