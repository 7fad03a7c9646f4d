internal import Glibc
internal import TestNeeds
import Testing

extension Integration {
    /// Real programs as devices, and their clients in a container of another machine.
    @Suite(.serialized, .needs(.devicePrograms)) struct DeviceProgramTests {
        /// The folder with the Python package bacpypes3.
        private let bacnet = ["PYTHONPATH": getenv("FELT_BACNET").map { String(cString: $0) } ?? ""]

        private func site() async throws -> (lab: Lab, caller: NetworkNamespace, lan: ShopLAN) {
            let lab = try await Lab.shops(2)
            return (lab, lab.nodes[0].pods[0].namespace, try await ShopLAN(behind: lab.nodes[1]))
        }

        @Test func `a camera's RTP arrives at the port that RTSP has agreed`() async throws {
            let (lab, caller, lan) = try await site()
            let address = try lan.node.addDevice("camera", ShopLAN.printer, "tcp/554,udp")
            let script = DocumentationPage.packageFolder + "/Integration/Guests/camera.py"
            let camera = try BackgroundProcess(
                lan.hosts.inside(["/usr/bin/python3", script]), log: "\(lab.folder)/camera")
            try await waitUntil("it listens", lan.hosts.run("ss", "-Hltn", "sport", "554").lines) { !$0.isEmpty }
            let source = ["rtspsrc", "location=rtsp://\(address)/live", "protocols=udp", "latency=0"]
            let file = "\(lab.folder)/stream"
            let sink = ["!", "identity", "eos-after=20", "!", "filesink", "location=\(file)"]
            let viewer = try caller.attempt(["timeout", "30", "gst-launch-1.0", "--quiet"] + source + sink)
            #expect(try Command.mustRun(["find", file, "-size", "+10k"]).lines == [file], "\(viewer) \(camera.log)")
        }

        @Test func `a BACnet controller answers to its own port`() async throws {
            let (lab, caller, lan) = try await site()
            let address = try lan.node.addDevice("boiler", ShopLAN.printer, "udp/47808")
            // This stack would answer to any port, unlike many controllers.
            let chain = "chain on { type filter hook output priority 0; udp sport 47808 udp dport != 47808 drop; }"
            try lan.hosts.run("nft", "table ip controller { \(chain); }")
            // It writes a history file.
            let stack = "env --chdir=\(lab.folder) python3 -m bacpypes3 --address"
            let controller = try BackgroundProcess(
                lan.hosts.inside(["sh", "-c", "sleep 120 | \(stack) \(ShopLAN.printer)/24 --name boiler --instance 7"]),
                environment: bacnet, log: "\(lab.folder)/controller")
            try await waitUntil("it listens", lan.hosts.run("ss", "-Hlun", "sport", "47808").lines) { !$0.isEmpty }
            let read = "echo read \(address) device,7 object-name | \(stack) \(lab.nodes[0].pods[0].address)/24"
            let answer = try caller.attempt(["sh", "-c", read], environment: bacnet)
            #expect(answer.output.contains("boiler"), "\(answer) \(controller.log)")
        }

        @Test func `CUPS prints by LPD from a reserved port, and answers to a name only with a ServerAlias`()
            async throws
        {
            let (lab, caller, lan) = try await site()
            let (address, folder) = (try lan.node.addDevice("printer", ShopLAN.printer, "tcp/515,tcp/631"), lab.folder)
            // RFC 1179 §3.1 allows the source ports 721 to 731.
            let accept = "SYSTEM:head -c 5 /dev/zero; echo $SOCAT_PEERPORT >\(folder)/port; cat >\(folder)/job"
            let spooler = try BackgroundProcess(
                lan.hosts.inside(["socat", "TCP-LISTEN:515,fork,reuseaddr", accept]), log: "\(folder)/lpd")
            try await waitUntil("it listens", lan.hosts.run("ss", "-Hltn", "sport", "515").lines) { !$0.isEmpty }
            try writeText("a receipt\n", to: "\(folder)/receipt")
            let job = try caller.attempt(
                ["/usr/lib/cups/backend/lpd", "1", "root", "receipt", "1", "", "\(folder)/receipt"],
                environment: ["DEVICE_URI": "lpd://\(address)/queue?reserve=rfc1179"])
            try await waitUntil("it has printed: \(job) \(spooler.log)", readText("\(folder)/job")) {
                $0.contains("a receipt")
            }
            #expect(try (721...731).map { "\($0)\n" }.contains(readText("\(folder)/port")))

            let name = "printer.n2.felt.internal"
            try makeFolder("\(folder)/cups/certs")
            let places = ["ServerRoot", "StateDir", "CacheDir", "RequestRoot", "TempDir"].map { "\($0) \(folder)/cups" }
            let logs = ["ErrorLog", "AccessLog", "PageLog"].map { "\($0) stderr" }
            try writeText((places + logs).joined(separator: "\n") + "\n", to: "\(folder)/cups/files.conf")
            try writeText("\(address) \(name)\n", to: "\(folder)/hosts")
            func isRunning(_ host: String) throws -> Bool {
                let script = "mount --bind \(folder)/hosts /etc/hosts && LC_ALL=C lpstat -h \(host) -p"
                // A server without printers answers with an error, too.
                return try caller.attempt(["sh", "-c", script]).errors.contains("No destinations added")
            }
            for alias in ["", "ServerAlias \(name)\n"] {
                let settings = "Listen 0.0.0.0:631\nBrowsing No\n<Location />\nAllow all\n</Location>\n"
                try writeText(settings + alias, to: "\(folder)/cups/cupsd.conf")
                let files = ["-c", "\(folder)/cups/cupsd.conf", "-s", "\(folder)/cups/files.conf"]
                let server = try BackgroundProcess(lan.hosts.inside(["cupsd", "-f"] + files), log: "\(folder)/cupsd")
                try await waitUntil("CUPS answers at its address", isRunning(address)) { $0 }
                #expect(try isRunning(name) == !alias.isEmpty, "\(server.log)")
                try server.stop()
            }
        }
    }
}
