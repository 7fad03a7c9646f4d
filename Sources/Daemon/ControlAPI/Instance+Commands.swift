package import Addressing

extension Instance {
    /// Changes shell commands for the unnamed instance so that they apply to this one.
    package func qualified(_ commands: String) -> String {
        guard let name else { return commands }
        // `feltd up` would change the unnamed instance.
        let start = commands.hasPrefix("feltd up --") ? "# " : ""
        let changed = start + commands.replacing("feltd up --", with: "restart feltd with --")
        return changed.replacing("leasectl ", with: "leasectl --instance \(name) ")
            .replacing("start feltd", with: "start \(unit)").replacing("-u feltd", with: "-u \(unit)")
            .replacing("stop feltd", with: "stop \(unit)")
    }

    /// The same for the commands within a sentence, which follow a backquote or a colon.
    package func qualified(sentence: String) -> String {
        guard let name, !sentence.contains("--instance") else { return sentence }
        return ["`", ": "].reduce(sentence) {
            $0.replacing("\($1)leasectl ", with: "\($1)leasectl --instance \(name) ")
        }
    }
}
