import TestNeeds
import Testing

extension Integration {
    /// Network cards and kernels that the test machine does not have.
    @Suite(.serialized) struct DoctorHardwareTests {
        /// Passes frames between two interfaces. It finishes no checksum within the VXLAN packets that the first one sends,
        /// as can happen with VMware's vmxnet3.
        private static let faultyCard = """
            import select, socket, struct, sys
            ends = [socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) for _ in range(2)]
            for end, name in zip(ends, sys.argv[1:]):
                end.setsockopt(263, 15, 1)  # SOL_PACKET, PACKET_VNET_HDR
                end.bind((name, 3))
            while True:
                for end in select.select(ends, [], [])[0]:
                    frame, sender = end.recvfrom(70000)
                    flags, _, _, _, start, _ = struct.unpack_from("BBHHHH", frame)
                    if end is ends[0] and flags & 1 and start > 14 + 20 + 8:
                        frame = bytes(10) + frame[10:]
                    if sender[2] != socket.PACKET_OUTGOING:
                        ends[end is ends[0]].send(frame)
            """

        /// Asks the kernel for a kind of device that does not exist, while a file is there.
        private static let lackingVXLAN = #"""
            #define _GNU_SOURCE
            #include <dlfcn.h>
            #include <stdlib.h>
            #include <string.h>
            #include <unistd.h>
            ssize_t sendto(int socket, void *bytes, size_t count, int flags, void *to, unsigned length) {
                char *kind = memmem(bytes, count, "\1\0vxlan", 7);
                if (kind && access(getenv("NO_VXLAN"), F_OK) == 0) kind[2] = '-';
                ssize_t (*next)(int, void *, size_t, int, void *, unsigned) = dlsym(RTLD_NEXT, "sendto");
                return next(socket, bytes, count, flags, to, length);
            }
            """#

        @Test(arguments: [[], ["--no-udp-checksum"]])
        func `a network card that leaves the checksums inside VXLAN unfinished`(flags: [String]) async throws {
            let lab = try Lab(nodes: 2)
            let (sender, receiver) = (lab.nodes[0], lab.nodes[1])
            try lab.fabric.ip(
                "link set p-n1 nomaster", "link add card type veth peer name wire", "link set card up",
                "link set wire master br0 up")
            try sender.namespace.shell("ethtool -K eth0 tso off gso off tx-udp_tnl-segmentation off")
            let card = try BackgroundProcess(
                lab.fabric.inside(["python3", "-c", Self.faultyCard, "p-n1", "card"]), log: "\(lab.folder)/card")
            try await lab.startCluster { $0.extra = flags }
            let pods = try lab.nodes.map { try $0.addPod() }
            let server = try pods[1].answerCallers(log: "\(lab.folder)/server")
            #expect(try pods[0].ping(pods[1]).succeeded)
            #expect(try !pods[0].call(pods[1]).succeeded)

            try await waitUntil("status names the card", receiver.leasectl.run("status", "--all", "--strict")) {
                $0.status == .exited(5) && $0.output.contains("checksum")
            }
            try await waitUntil("doctor names the card", receiver.doctor()) { $0.finding("checksum-errors") != nil }
            let finding = try lab.administrator.find("checksum-errors", on: receiver)
            try makeFolder("\(sender.folder)/root/etc")
            try await lab.administrator.carryOut(finding.fix, on: sender)
            try await waitUntil("TCP passes", pods[0].call(pods[1])) { $0.succeeded }
            let lasting = try readText("\(sender.folder)/root/etc/systemd/network/10-felt.link.d/checksums.conf")
            #expect(lasting == "[Link]\nTransmitChecksumOffload=no\n")
            #expect(card.status == nil)
            #expect(server.status == nil)
        }

        @Test func `old checksum errors are only a note, also if the owner filters the probes`() async throws {
            let lab = try Lab(nodes: 2)
            let node = lab.nodes[1]
            let strays = """
                import socket, struct
                raw = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP)
                for _ in range(15):
                    raw.sendto(struct.pack("!HHHH", 9, 9, 8, 1), ("\(node.address)", 0))
                """
            try lab.nodes[0].namespace.run("python3", "-c", strays)
            let chain = "type filter hook input priority 0; ip saddr 10.244.0.0/16 udp dport 8473 drop;"
            try node.namespace.run("nft", "table inet mine { chain c { \(chain) }; }")
            try await lab.startCluster { _ in }
            try await waitUntil("the filter shows", node.leasectl.run("list", "-o", "json")) {
                $0.output.contains("filtered")
            }
            try node.leasectl.must("status", "--all", "--strict")

            try node.namespace.run("nft", "delete table inet mine")
            try await waitUntil("doctor only notes them", node.leasectl.run("doctor")) {
                $0.succeeded && $0.output.contains("15 UDP packets")
            }
        }

        @Test(.needs(.noSanitizer)) func `a kernel without the module for VXLAN, until it is installed`() async throws {
            let lab = try await Lab.cluster(nodes: 2)
            let node = lab.nodes[0]
            let (library, marker) = ("\(lab.folder)/no-vxlan.so", "\(lab.folder)/no-vxlan")
            try writeText(Self.lackingVXLAN, to: "\(marker).c")
            try Command.mustRun(["gcc", "-shared", "-fPIC", "-o", library, "\(marker).c"])
            try writeText("", to: marker)
            try node.stop()
            try node.namespace.ip("link del flannel.1")
            node.options.environment = ["LD_PRELOAD": library, "NO_VXLAN": marker]
            try node.start()

            try await waitUntil("status names the module", node.leasectl.run("status")) {
                $0.status == .exited(5) && $0.output.contains("lacks the module \"vxlan\"")
            }
            let finding = try lab.administrator.find("dataplane", saying: ["module"], isAlone: true)
            #expect(finding.fix.hasPrefix("modprobe vxlan "))

            try Command.mustRun(["rm", marker])
            try await node.waitReady()
            try await lab.checkPackets()
        }
    }
}
