internal import Addressing
internal import ControlAPI
internal import TestNeeds
import Testing

extension Integration {
    /// Two nodes of a real Kubernetes without pod CIDRs, set up as in the guide, and a third machine outside it.
    @Suite(.serialized, .needs(.runtimes, .programs("kubelet", "etcd", from: .applications))) struct KubernetesTests {
        @Test func `pods reach each other, services and other machines' containers, and have distinct names`()
            async throws
        {
            let lab = try Lab(nodes: 3)
            let (folder, outsider) = ("\(lab.folder)/kubernetes", lab.nodes[2])
            try makeImage(in: folder, with: Resolvers(in: lab))
            lab.configure()
            for node in lab.nodes.prefix(2) {
                node.options.extra = ["--cni-conf", "\(node.folder)/cni/10-felt.conflist"]
            }
            try await lab.nodes.bringUp()
            let script = "\(DocumentationPage.packageFolder)/Integration/Containers/start-kubernetes"
            var machines: [Machine] = []
            var services: [BackgroundProcess] = []
            for node in lab.nodes.prefix(2) {
                let machine = try await Machine(node)
                try machine.setResolver(Lab.resolvConf)
                let words = [script, folder, node.name, lab.nodes[0].address] + (machines.isEmpty ? ["control"] : [])
                services += [
                    try machine.start(words, log: "\(node.folder)/kubernetes.log"), try node.serveNames(),
                    try machine.start(["leasectl", "names", "watch", "cni"], log: node.logFile),
                ]
                machines.append(machine)
            }
            func kubectl(_ words: String...) throws -> [String] {
                try machines[0].mustRun(
                    ["kubectl", "--kubeconfig=\(folder)/kubeconfig", "--cache-dir=/run/kubectl"] + words
                ).lines
            }
            try writeText(Self.objects, to: "\(folder)/objects.yaml")
            try await waitUntil("both pods run", within: .seconds(240)) {
                _ = try? kubectl("apply", "--filename=\(folder)/objects.yaml")
                let pods = (try? kubectl("get", "pods", "--all-namespaces", "--no-headers")) ?? []
                return pods.count { $0.contains("Running") } == 2 ? nil : "\(pods)\n\(services[0].log.suffix(6_000))"
            }
            func address(in space: String) throws -> String {
                try kubectl("get", "pod", "web", "--namespace=\(space)", "--output=jsonpath={.status.podIP}").joined()
            }
            func run(_ command: String) throws -> [String] {
                let ctr = ["ctr", "--namespace=k8s.io"]
                let filter = #"labels."io.kubernetes.container.name"==web"#
                let id = try machines[0].mustRun(ctr + ["containers", "list", "--quiet", filter]).lines.joined()
                return try machines[0].mustRun(ctr + ["tasks", "exec", "--exec-id=test", id, "/bin/sh", "-c", command])
                    .lines
            }
            let (first, second) = (try address(in: "default"), try address(in: "shop"))
            let db = try outsider.addPod()
            services.append(try db.answerCallers(log: "\(lab.folder)/db.log"))
            try outsider.publish("db")
            try await waitUntil("each pod has its own name", outsider.names()) { names in
                names.map { "\($0.name) \($0.address)" } == ["db \(db.address)", "shop-web \(second)", "web \(first)"]
            }
            try await waitUntil(
                "db sees the pod's address", run("sleep 1 | busybox nc -w 2 $(/resolve db.felt.internal.) 7000")
            ) {
                $0 == [first]
            }
            for target in ["\(second):8080", "10.96.0.80"] {
                try await waitUntil("\(target) answers", run("busybox timeout 3 busybox wget -qO- http://\(target)/")) {
                    $0 == ["hello"]
                }
            }
            for (space, target) in [(db.namespace, "\(second):8080"), (lab.fabric, "\(lab.nodes[0].address):30080")] {
                try await waitUntil(
                    "\(target) answers",
                    space.attempt(["curl", "--silent", "--noproxy", "*", "--max-time", "2", target])
                ) {
                    $0.lines == ["hello"]
                }
            }
            let doctor = try machines[0].run(["leasectl", "doctor", "-o", "name"])
            #expect(!doctor.lines.contains { $0.hasPrefix("container-") || $0.hasPrefix("forward-") }, "\(doctor)")
            #expect(services.allSatisfy { $0.status == nil })
        }

        private static let objects = """
            apiVersion: v1
            kind: Namespace
            metadata: {name: shop}
            ---
            \(pod(in: "default", on: "n1"))
            ---
            \(pod(in: "shop", on: "n2"))
            ---
            apiVersion: v1
            kind: Service
            metadata: {name: web, namespace: shop}
            spec:
              type: NodePort
              clusterIP: 10.96.0.80
              selector: {app: web}
              ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
            """

        private static func pod(in space: String, on node: String) -> String {
            """
            apiVersion: v1
            kind: Pod
            metadata: {name: web, namespace: \(space), labels: {app: web}}
            spec:
              nodeName: \(node)
              dnsPolicy: Default
              containers:
                - name: web
                  image: pause:1
                  imagePullPolicy: Never
                  command: [/bin/sh, -c, "echo hello >/tmp/index.html; exec busybox httpd -f -p 8080 -h /tmp"]
            """
        }

        /// Writes pause.tar, in the format of `docker save`.
        private func makeImage(in folder: String, with resolvers: Resolvers) throws {
            try RootFolder.make("\(folder)/root")
            try Command.mustRun(["cp", resolvers.programs[0], "\(folder)/root/resolve"])
            try RootFolder.archive("\(folder)/root", to: "\(folder)/layer.tar")
            let digest = try Command.mustRun(["sha256sum", "\(folder)/layer.tar"]).output.prefix(64)
            let architecture = try Command.mustRun(["dpkg", "--print-architecture"]).lines.joined()
            let settings = """
                {"architecture": "\(architecture)", "os": "linux",
                 "config": {"Cmd": ["/bin/sleep", "3600"], "Env": ["PATH=/bin"]},
                 "rootfs": {"type": "layers", "diff_ids": ["sha256:\(digest)"]}}
                """
            try writeText(settings, to: "\(folder)/config.json")
            let manifest = #"[{"Config": "config.json", "RepoTags": ["pause:1"], "Layers": ["layer.tar"]}]"#
            try writeText(manifest, to: "\(folder)/manifest.json")
            try Command.mustRun([
                "tar", "-C", folder, "-cf", "\(folder)/pause.tar", "manifest.json", "config.json", "layer.tar",
            ])
        }
    }
}
