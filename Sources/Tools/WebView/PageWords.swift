internal import ControlAPI
internal import Health

// feltd and the JSON call a machine that does not answer "unreachable". The page calls it "down" in every section.

extension Liveness {
    var pageWords: String { self == .unreachable ? MachineRow.Health.down.rawValue : words }
}

extension PathInfo {
    /// The path in a few words. The routes to a machine that is down stay, so its containers may still be reached.
    var pageWords: String { cause == .down ? "not tested" : words }
}

extension String {
    /// Returns a sentence that begins with a machine's name and states its liveness, in the page's words.
    var inPageWords: String {
        var sentence = self
        // The name may contain the same words.
        if let range = ranges(of: " is \(Liveness.unreachable.words)").last {
            sentence.replaceSubrange(range, with: " is \(Liveness.unreachable.pageWords)")
        }
        return sentence
    }
}
