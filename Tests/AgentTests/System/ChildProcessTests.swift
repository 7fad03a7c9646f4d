import Agent
import Glibc
import POSIX
import Synchronization
import Testing

private let missedDescriptors = Atomic(0)
private let handlersDescriptor = dup(STDERR_FILENO)

@Suite struct ChildProcessTests {
    @Test(arguments: [(0, "answer\n"), (3, "answer\nwarning\n")])
    func `standard error belongs to the result only if the program failed`(status: Int32, output: String) throws {
        let script = "echo warning >&2; echo answer; exit \(status)"
        let run = try ChildProcess.run(["sh", "-c", script], limit: .seconds(10))
        #expect(run.end == .exited(status: status) && run.output == output)
    }

    @Test(arguments: ["echo answer; sleep 20 & exit 3", "echo answer; exec >&-; sleep 0.2; exit 3"])
    func `a program ends when it exits, whether its output closes later or earlier`(script: String) throws {
        var child = try ChildProcess(["sh", "-c", script])
        let hasEnded = child.wait(until: .now + .seconds(15))
        let (end, text) = (child.end(), child.text)
        #expect(hasEnded && end == .exited(status: 3) && text == "answer\n")
    }

    @Test(
        arguments: [
            ("kill -SEGV $$", "was ended by signal 11 (Segmentation fault)"), ("yes", "wrote more than 8 MiB"),
            ("head -c 8388609 /dev/zero", "wrote more than 8 MiB"), ("head -c 8388608 /dev/zero", nil), ("exit 1", nil),
        ] as [(String, String?)])
    func `a crash and too much output are neither a timeout nor a success`(script: String, words: String?) throws {
        let end = try ChildProcess.run(["sh", "-c", "ulimit -c 0; " + script], limit: .seconds(60)).end
        #expect(end.interruption(after: .seconds(60)) == words)
    }

    @Test func `a signal's handler finds its descriptors while a program is started`() async {
        await #expect(processExitsWith: .success) {
            precondition(handlersDescriptor >= 0)
            signal(SIGUSR1) { _ in
                if fcntl(handlersDescriptor, F_GETFD) < 0 { missedDescriptors.add(1, ordering: .relaxed) }
            }
            Threads.start {
                // The kernel prefers the thread whose ID it is given.
                while true {
                    for name in Files.entries(of: "/proc/self/task") {
                        if let thread = Int32(name) { kill(thread, SIGUSR1) }
                    }
                }
            }
            for _ in 1...300 { _ = try ChildProcess.run(["true"], limit: .seconds(60)) }
            exit(missedDescriptors.load(ordering: .relaxed) == 0 ? 0 : 1)
        }
    }

    @Test func `a program that exceeds its limit is killed`() throws {
        #expect(try ChildProcess.run(["sleep", "600"], limit: .milliseconds(100)).end == .tooLong)
    }
}
