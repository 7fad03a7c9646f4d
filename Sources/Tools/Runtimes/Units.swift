internal import Addressing
internal import ControlAPI
internal import POSIX
internal import StateFiles
internal import Terminal

extension LocalDaemon {
    /// Has systemd run a runtime's watcher, now and at each boot. It stays off if it is masked.
    /// - Parameter explains: whether to say what to run on a machine without that unit.
    func enableNames(of runtime: ContainerRuntime, explains: Bool) {
        let nameFiles = NameFiles(runDirectory: runDirectory)
        let unit = instance.nameWatcherUnit(runtime.rawValue)
        switch socket == instance.socket ? systemctl("is-enabled", unit).first : nil {
        case "enabled", "enabled-runtime": systemctl("start", "--no-block", unit)
        case "disabled": systemctl("enable", "--quiet", "--now", "--no-block", unit).forEach(Console.note)
        case "masked", "masked-runtime": break
        default:
            guard explains, Files.exists(nameFiles.sources), !Files.exists(nameFiles.lock(of: runtime.rawValue)) else {
                break
            }
            Console.note("for containers' names, keep `leasectl names watch \(runtime.rawValue)` running")
        }
    }
}

/// - Returns: the lines of its output. None on a machine without systemd.
@discardableResult package func systemctl(_ words: String...) -> [String] {
    guard Files.exists("/run/systemd/system") else { return [] }
    let output = (try? ChildProcess.run(["systemctl"] + words, limit: .seconds(30)))?.output ?? ""
    return output.split(separator: "\n").map(String.init)
}
