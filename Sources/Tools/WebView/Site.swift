package import Addressing
internal import ControlAPI
internal import Formats

/// The answer to an HTTP request, independent of the HTTP server.
package struct Answer: Sendable {
    package typealias Header = (name: String, value: String)

    package enum Body: Sendable {
        case bytes([UInt8])
        /// Server-sent events until the client disconnects.
        case events(LiveView.Client)
    }

    package let status: Int
    package let contentType: String
    package let body: Body
    package let headers: [Header]

    init(_ status: Int, _ contentType: String, _ body: Body, _ headers: [Header] = []) {
        self.status = status
        self.contentType = contentType
        self.body = body
        self.headers = headers
    }

    init(_ status: Int, _ contentType: String, text: String, _ headers: [Header] = []) {
        self.init(status, contentType, .bytes(Array(text.utf8)), headers)
    }

    /// A line of plain text.
    static func line(_ status: Int, _ text: String, _ headers: [Header] = []) -> Answer {
        Answer(status, "text/plain; charset=utf-8", text: text.shown + "\n", headers)
    }

    static func json(_ status: Int, _ value: some Encodable) -> Answer {
        Answer(status, "application/json", text: ((try? JSONValue(encoding: value).pretty) ?? "null") + "\n")
    }

    /// The headers of every answer. The page loads nothing from elsewhere and runs only its own script, browsers cache
    /// nothing, and other pages can neither frame nor read this one.
    package static let headers: [Header] = [
        (
            "Content-Security-Policy",
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
                + "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
        ),
        ("X-Content-Type-Options", "nosniff"), ("Referrer-Policy", "no-referrer"),
        ("Cross-Origin-Resource-Policy", "same-origin"), ("Cache-Control", "no-store"),
    ]
}

/// Answers the requests of browsers and monitoring.
package struct Site: Sendable {
    private let feed: Feed
    package let live: LiveView
    private let dataplane: DataplaneFeed
    private let names: NameFeed
    private let reports: ReportFeed
    private let instance: Instance
    /// Whether only this machine can connect. Then a request for another host name comes from a tricked browser.
    private let isLocal: Bool

    /// - Parameters:
    ///   - socket: feltd's control socket.
    ///   - instance: the feltd for which the page prints commands.
    package init(socket: String, instance: Instance, isLocal: Bool) {
        let reader = ControlReader(path: socket)
        // The machines may take long to report, so other questions do not share this reader's thread.
        let patient = ControlReader(path: socket, timeout: ReportFeed.timeoutSeconds + reader.timeout)
        let request = FleetRequest(timeoutSeconds: ReportFeed.timeoutSeconds)
        self.init(
            feed: Feed { await reader.read() },
            dataplane: DataplaneFeed { await reader.call(ControlMethods.dataplane, LeaseSelection($0)) },
            names: NameFeed { await reader.names() },
            reports: ReportFeed { await patient.call(ControlMethods.fleet, request) }, instance: instance,
            isLocal: isLocal)
    }

    init(
        feed: Feed, dataplane: DataplaneFeed, names: NameFeed = NameFeed { nil }, reports: ReportFeed,
        instance: Instance = .unnamed, isLocal: Bool
    ) {
        self.feed = feed
        self.dataplane = dataplane
        self.names = names
        self.reports = reports
        self.instance = instance
        self.isLocal = isLocal
        live = LiveView(feed: feed, reports: reports, instance: instance)
    }

    /// Follows feltd's events until the task is cancelled.
    /// - Parameter log: receives messages, and whether each is about a problem.
    package func follow(socket: String, log: (_ message: String, _ isProblem: Bool) -> Void) async {
        for await update in EventWatcher(path: socket).start() {
            switch update {
            case .connected: log("following feltd at \(socket)", false)
            case .lost(let reason): log("\(reason); trying again", true)
            case .happened(let event): await feed.record(event)
            }
            live.touch()
        }
    }

    /// - Parameters:
    ///   - target: the path and query of the request line.
    ///   - host: the Host header.
    package func answer(method: String, target: String, host: String?) async -> Answer {
        guard method == "GET" || method == "HEAD" else {
            return .line(
                405, "\(method.cut(16)) is not possible here: everything is read with GET", [("Allow", "GET, HEAD")])
        }
        guard !isLocal || Self.isOwnName(host) else {
            return .line(
                421,
                "felt-web listens on this machine only, and does not answer as \(host?.cut(64) ?? ""); "
                    + "use localhost, or start it with --listen on an address that others reach")
        }
        let (path, query) = Self.parse(target)
        let address = (query["address"] ?? "").split(whereSeparator: \.isWhitespace).joined(separator: " ")
        let search = query["search"] ?? ""
        switch path {
        case "/": return await page()
        case "/felt.css": return Answer(200, "text/css; charset=utf-8", .bytes(PackageResources.felt_css))
        case "/felt.js": return Answer(200, "text/javascript; charset=utf-8", .bytes(PackageResources.felt_js))
        case "/felt.svg", "/favicon.ico": return Answer(200, "image/svg+xml", .bytes(PackageResources.felt_svg))
        case "/healthz": return .line(200, "ok")
        case "/readyz":
            let reason = await feed.snapshot().unreadiness
            return .line(reason == nil ? 200 : 503, reason ?? "ready")
        case "/metrics":
            let text = ClusterMetrics.text(
                await feed.snapshot(), streamClients: await live.clientCount, failedReadings: await feed.failures)
            return Answer(200, "text/plain; version=0.0.4; charset=utf-8", text: text)
        case "/stream": return await stream(method)
        case "/trace": return await trace(address, isPart: query["part"] != nil)
        case "/names" where query["part"] == nil: return await page(search: search)
        case "/names":
            return Answer(200, "text/html; charset=utf-8", text: await nameTable(search, await feed.snapshot()))
        case _ where path.hasPrefix("/api/"): return await data(path, address, search)
        default: return .line(404, "nothing is at \(path.cut(128)); see /, /metrics, /healthz, /readyz")
        }
    }

    /// Splits a request's target into its path and parameters (RFC 3986 §3.3, §3.4).
    private static func parse(_ target: String) -> (path: String, query: [String: String]) {
        /// Decodes a form's text. Malformed escapes stay as they are.
        func decoded(_ text: Substring) -> String {
            let parts = text.replacing("+", with: " ").split(separator: "%", omittingEmptySubsequences: false)
            var bytes = Array(parts[0].utf8)
            for part in parts.dropFirst() {
                if part.utf8.count >= 2, let byte = UInt8(part.prefix(2), radix: 16) {
                    bytes += [byte] + part.dropFirst(2).utf8
                } else {
                    bytes += [UInt8(ascii: "%")] + part.utf8
                }
            }
            return String(decoding: bytes, as: UTF8.self)
        }
        let parts = target.split(separator: "?", maxSplits: 1, omittingEmptySubsequences: false)
        var query: [String: String] = [:]
        for pair in parts.dropFirst().first?.split(separator: "&") ?? [] {
            let sides = pair.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            if sides.count == 2 { query[decoded(sides[0])] = decoded(sides[1]) }
        }
        return (String(parts[0]), query)
    }

    /// A foreign site can make its own name point here (DNS rebinding), but not an address or localhost.
    private static func isOwnName(_ host: String?) -> Bool {
        guard let host, !host.isEmpty, !host.hasPrefix("[") else { return true }
        let name = host.prefix { $0 != ":" }
        return name.lowercased() == "localhost" || name.allSatisfy { $0 == "." || ("0"..."9").contains($0) }
    }

    private func page(trace: (address: String, answer: String)? = nil, search: String = "", status: Int = 200) async
        -> Answer
    {
        let snapshot = await feed.snapshot()
        let reports = await reports.reports(within: .milliseconds(500)) { live.touch() }
        let sections = Section.render(snapshot, reports, await feed.events, instance: instance)
        let card = NameView.card(search: search, table: await nameTable(search, snapshot))
        return Answer(
            status, "text/html; charset=utf-8", text: Page.html(snapshot, sections, names: card, trace: trace))
    }

    private func nameTable(_ search: String, _ snapshot: ClusterSnapshot) async -> String {
        NameView.table(await names.containers(matching: search, in: snapshot), snapshot.status?.names)
    }

    private func stream(_ method: String) async -> Answer {
        let type = "text/event-stream"
        guard method == "GET" else { return Answer(200, type, text: "") }
        guard let client = await live.join() else {
            return .line(
                503, "\(LiveView.maxClients) browsers follow already; close one, or try again", [("Retry-After", "15")]
            )
        }
        return Answer(200, type, .events(client))
    }

    /// - Parameter isPart: whether the page's script asks. Without JavaScript the browser needs the whole page.
    private func trace(_ address: String, isPart: Bool) async -> Answer {
        let snapshot = await feed.snapshot()
        var (html, status) = ("", 200)
        do {
            html = TraceView.html(try await trace(address, snapshot), snapshot)
        } catch {
            html = TraceView.error(error.message)
            status = 400
        }
        if isPart { return Answer(status, "text/html; charset=utf-8", text: html) }
        return await page(trace: (String(address.prefix(Page.maxTargetLength)), html), status: status)
    }

    private func trace(_ address: String, _ snapshot: ClusterSnapshot) async throws(ControlError) -> TraceResult {
        let target = try TraceTarget(parsing: String(address.prefix(Page.maxTargetLength)), among: snapshot.leases)
        let isAddress = (try? AnyIPAddress(parsing: target.host)) != nil
        let known = await names.names(matching: isAddress ? target.host : "", in: snapshot)
        var trace = try TraceResult(target.host, in: snapshot, names: known)
        if snapshot.isUp, let subnet = trace.subnet {
            trace.addSteps(await dataplane.answer(for: subnet), port: target.port, in: snapshot)
        }
        return trace
    }

    /// The JSON interface.
    private func data(_ path: String, _ address: String, _ search: String) async -> Answer {
        let snapshot = await feed.snapshot()
        guard snapshot.isUp || path == "/api/events" else {
            return .json(503, ControlError(.unavailable, snapshot.problem ?? "feltd has not been asked yet"))
        }
        switch path {
        case "/api/status": return .json(200, snapshot.status)
        case "/api/leases": return .json(200, snapshot.leases)
        case "/api/members": return .json(200, snapshot.members)
        case "/api/names": return .json(200, await names.names(matching: search, in: snapshot))
        case "/api/events": return .json(200, await feed.events)
        case "/api/trace":
            do {
                return .json(200, try await trace(address, snapshot))
            } catch {
                return .json(400, error)
            }
        default:
            return .json(
                404,
                ControlError(
                    .notFound, "there is /api/status, leases, members, names, events and trace?address=ADDRESS"))
        }
    }
}
