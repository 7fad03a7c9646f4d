import ArgumentParser
internal import Simulation

/// Describes a slow uplink.
struct LinkOptions: ParsableArguments {
    @Option(help: "Give the last node or site a link with this round trip, in milliseconds.") var roundTrip: UInt16?
    @Option(help: "The link's jitter each way, in milliseconds. Default: a tenth of its delay.") var jitter: UInt16?
    @Option(help: "The link's rate each way, in kbit/s.") var rate: UInt16 = 512
    @Option(help: "How many milliseconds of other traffic wait in the link's upward queue.") var backlog: UInt16 = 0

    var link: SlowLink? {
        guard let roundTrip else { return nil }
        var link = SlowLink(roundTrip: .milliseconds(roundTrip))
        if let jitter { link.jitter = .milliseconds(jitter) }
        link.bitsPerSecond = 1_000 * Int(rate)
        link.backlog = .milliseconds(backlog)
        return link
    }

    func validate() throws {
        guard rate > 0 else { throw ValidationError("--rate must be at least 1") }
        guard jitter ?? 0 <= (roundTrip ?? 0) / 2 else {
            throw ValidationError("--jitter must be at most half of --round-trip")
        }
    }
}
