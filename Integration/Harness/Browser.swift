internal import Formats
internal import Glibc
internal import POSIX

/// A headless Chromium with one page, controlled over a pipe by the Chrome DevTools Protocol: JSON messages that end
/// with a zero byte.
final class Browser {
    /// The browser's complaints: script errors, refused loads, violations of the page's content security policy.
    private(set) var complaints: [String] = []
    private let process: BackgroundProcess
    private let commands: Descriptor
    private let answers: Descriptor
    private var input: [UInt8] = []
    private var lastID = 0
    /// The JSON member that names the page's session. Empty until there is one.
    private var session = ""

    /// Starts the browser and opens a page of felt-web.
    init(_ web: WebServer, _ page: String = "/", javaScript: Bool = true) throws {
        let folder = web.folder
        // Opens both ends for reading and writing, so that neither side waits for the other one to open its own.
        func pipe(_ name: String) throws -> Descriptor {
            unlink("\(folder)/\(name)")
            try systemCall("mkfifo") { Int(mkfifo("\(folder)/\(name)", 0o600)) }
            return try Descriptor(opening: "\(folder)/\(name)", flags: O_RDWR)
        }
        commands = try pipe("commands")
        answers = try pipe("answers")
        // The sandbox does not work for root. The browser has its own profile, so that it leaves nothing behind.
        let program =
            "exec chromium --headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage "
            + "--user-data-dir=\(folder)/browser --remote-debugging-pipe about:blank 3<\(folder)/commands 4>\(folder)/answers"
        process = try BackgroundProcess(
            ["sh", "-c", program], environment: ["HOME": folder], log: "\(folder)/browser.log")
        let target = try call("Target.createTarget", #"{"url":"about:blank"}"#)["targetId"]?.line ?? "null"
        let attached = try call("Target.attachToTarget", #"{"targetId":\#(target),"flatten":true}"#)
        guard let name = attached["sessionId"]?.line else { throw LabError("no session: \(attached.line)") }
        session = #","sessionId":\#(name)"#
        for domain in ["Runtime", "Log", "Page"] { try call("\(domain).enable") }
        if !javaScript { try call("Emulation.setScriptExecutionDisabled", #"{"value":true}"#) }
        try call("Page.navigate", #"{"url":"http://\#(web.address)\#(page)"}"#)
    }

    /// The value of a JavaScript expression in the page.
    func value(_ expression: String) throws -> JSONValue {
        let answer = try call(
            "Runtime.evaluate",
            #"{"expression":\#(JSONValue.string(expression).line),"returnByValue":true,"awaitPromise":true}"#)
        if let exception = answer["exceptionDetails"] { throw LabError("\(expression): \(exception.line)") }
        return answer["result"]?["value"] ?? .null
    }

    /// Sets the size of the visible area, in CSS pixels.
    func resize(width: Int, height: Int) throws {
        try call(
            "Emulation.setDeviceMetricsOverride",
            #"{"width":\#(width),"height":\#(height),"deviceScaleFactor":1,"mobile":false}"#)
    }

    /// Waits until an expression is true.
    func waitUntil(_ expression: String) async throws {
        try await IntegrationTests.waitUntil(expression) {
            try value(expression) == .bool(true) ? nil : try value("document.body.innerText").line
        }
    }

    /// - Parameter parameters: JSON.
    @discardableResult private func call(_ method: String, _ parameters: String = "{}") throws -> JSONValue {
        lastID += 1
        let request = #"{"id":\#(lastID),"method":"\#(method)","params":\#(parameters)\#(session)}"#
        try commands.write(Array(request.utf8) + [0])
        let deadline = ContinuousClock.now + .seconds(60)
        while true {
            let message = try next(before: deadline)
            if message["id"] != .number(lastID) {
                let complains = [.string("Log.entryAdded"), .string("Runtime.exceptionThrown")].contains(
                    message["method"])
                if complains { complaints.append(message.line) }
                continue
            }
            if let error = message["error"] { throw LabError("\(method): \(error.line)") }
            return message["result"] ?? .null
        }
    }

    private func next(before deadline: ContinuousClock.Instant) throws -> JSONValue {
        while true {
            if let end = input.firstIndex(of: 0) {
                defer { input.removeFirst(end + 1) }
                return try JSONValue(parsing: input[..<end])
            }
            guard ContinuousClock.now < deadline, process.status == nil else {
                throw LabError("the browser does not answer\n\(process.log.suffix(2_000))")
            }
            var waited = pollfd(fd: answers.number, events: Int16(POLLIN), revents: 0)
            guard poll(&waited, 1, 200) > 0 else { continue }
            var buffer = [UInt8](repeating: 0, count: 1 << 16)
            let count = read(answers.number, &buffer, buffer.count)
            if count > 0 { input += buffer[..<count] }
        }
    }
}
