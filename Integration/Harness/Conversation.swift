/// One TCP connection to a pod, which exchanges large blocks until it is ended.
final class Conversation {
    private let server: BackgroundProcess
    private let client: BackgroundProcess

    private static let script = """
        import os, socket, sys, time
        connection = socket.create_connection((sys.argv[1], sys.argv[2]), timeout=120)
        answers = connection.makefile("rb")
        for _ in range(9000):
            block = os.urandom(20000)
            connection.sendall(block)
            assert answers.read(len(block)) == block
            print(end="+", flush=True)
            time.sleep(0.1)
        """

    init(from space: NetworkNamespace, to pod: Pod, port: Int, folder: String) async throws {
        server = try BackgroundProcess(
            pod.namespace.inside(["socat", "TCP-LISTEN:\(port)", "PIPE"]), log: "\(folder)/server-\(port)")
        try await waitUntil("the pod listens", pod.namespace.run("ss", "-lnt").output) { $0.contains(":\(port)") }
        client = try BackgroundProcess(
            space.inside(["python3", "-c", Self.script, pod.address, "\(port)"]), log: "\(folder)/client-\(port)")
    }

    /// Waits until more blocks have come back.
    func flow() async throws {
        let before = client.log.count { $0 == "+" }
        try await waitUntil("the connection carries data", client.log) { log in log.count { $0 == "+" } > before + 2 }
    }
}
