internal import Glibc
internal import TestSupport

/// A running felt-web, and requests to it.
final class WebServer {
    let address: String
    let folder: String
    /// The fake feltd, if felt-web uses one.
    let feltd: FakeFeltd
    private let process: BackgroundProcess
    private let wrapper: [String]

    /// Starts felt-web for a node's feltd.
    /// - Parameter socket: another way to that feltd than its own socket.
    convenience init(beside node: Node, socket: String? = nil) async throws {
        try await self.init(
            socket: socket ?? "\(node.runFolder)/feltd.sock", port: 8474, folder: node.folder,
            wrapper: node.namespace.inside([]), feltd: FakeFeltd(.none))
    }

    /// Starts felt-web for a fake feltd.
    convenience init(beside behaviour: FakeFeltd.Behaviour) async throws {
        let feltd = try FakeFeltd(behaviour)
        try await self.init(socket: feltd.path, port: 18_474, folder: Lab(nodes: 0).folder, wrapper: [], feltd: feltd)
    }

    convenience init(showing cluster: FakeCluster) async throws {
        try await self.init(beside: .answers(cluster.answers))
    }

    /// Starts felt-web and waits until it answers.
    /// - Parameters:
    ///   - port: the port on 127.0.0.1.
    ///   - wrapper: the beginning of each command line, for example to enter a namespace.
    private init(socket: String, port: Int, folder: String, wrapper: [String], feltd: FakeFeltd) async throws {
        address = "127.0.0.1:\(port)"
        self.folder = folder
        self.wrapper = wrapper
        self.feltd = feltd
        process = try BackgroundProcess(
            wrapper + [try Binaries.path("felt-web"), "--listen", address, "--socket", socket],
            log: "\(folder)/felt-web.log")
        try await waitUntil("felt-web answers") {
            if let status = process.status { throw LabError("felt-web has ended: \(status)\n\(process.log)") }
            return try get("/healthz").status == 200 ? nil : "no answer"
        }
    }

    var pid: Int32 { process.pid }
    var log: String { process.log }

    /// Sends a request with curl.
    func get(_ path: String) throws -> (status: Int, body: String) {
        let curl = ["curl", "-s", "-m", "20", "-w", "\n%{http_code}", "http://\(address)\(path)"]
        let command = try Command.run(wrapper + curl)
        let end = command.output.lastIndex(of: "\n") ?? command.output.startIndex
        guard let status = Int(command.output[end...].dropFirst()) else { throw LabError(command.report) }
        return (status, String(command.output[..<end]))
    }

    /// Follows the page as a browser does, until the process is released. Its log has the sections.
    func follow(_ name: String) throws -> BackgroundProcess {
        try BackgroundProcess(
            wrapper + ["curl", "-sN", "-m", "200", "http://\(address)/stream"], log: "\(folder)/\(name)")
    }

    /// Sends these bytes unchanged and returns the answer, until the server closes the connection or pauses.
    /// - Parameter limit: seconds for the answer to begin.
    func exchange(_ text: String, limit: Int = 20) throws -> String {
        let client = """
            import contextlib, socket, sys
            server = socket.create_connection(sys.argv[1].split(":"), timeout=\(limit))
            with contextlib.suppress(OSError):
                server.sendall(sys.argv[2].encode())
            with contextlib.suppress(OSError):
                while piece := server.recv(65536):
                    sys.stdout.buffer.write(piece)
                    server.settimeout(0.5)
            """
        return try Command.mustRun(wrapper + ["/usr/bin/python3", "-c", client, address, text]).output
    }

    /// Saves a screenshot by Chromium below .build/screenshots, in dark mode if the picture's name says so.
    func screenshot(_ name: String, width: Int, height: Int, page: String) throws -> PNGFile {
        let pictures = "\(DocumentationPage.packageFolder)/.build/screenshots"
        try makeFolder(pictures)
        let path = "\(pictures)/\(name).png"
        unlink(path)
        // The sandbox does not work for root. The browser has its own profile, so that it leaves nothing behind.
        let options = [
            "--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars", "--disable-dev-shm-usage",
            "--user-data-dir=\(folder)/chromium", "--force-device-scale-factor=1", "--timeout=60000",
            "--screenshot=\(path)", "--window-size=\(width),\(height)",
            "--blink-settings=preferredColorScheme=\(name.contains("dark") ? 0 : 1)",
        ]
        try Command.mustRun(
            wrapper + ["chromium"] + options + ["http://\(address)\(page)"], environment: ["HOME": folder],
            limit: .seconds(120))
        return try PNGFile(path)
    }
}
