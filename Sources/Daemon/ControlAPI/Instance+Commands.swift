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
    }
}
