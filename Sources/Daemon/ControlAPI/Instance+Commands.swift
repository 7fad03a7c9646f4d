package import Addressing

extension Instance {
    /// Adds this instance to the commands in a message, which follow a backquote or a colon. A `Fix` does not need it.
    package func qualified(sentence: String) -> String {
        guard let name, !sentence.contains("--instance") else { return sentence }
        return ["`", ": "].reduce(sentence) {
            $0.replacing("\($1)leasectl ", with: "\($1)leasectl --instance \(name) ")
        }
    }
}
