internal import Glibc
internal import POSIX

/// The program that answers queries for containers' names.
package enum Dnsmasq {
    /// Releases before 2.88 never remove a name, and 2.88 corrupts its cache when it does.
    private static let oldest = [2, 89]

    package static let advice = "install dnsmasq 2.89 or later (Debian and Ubuntu: dnsmasq-base)"

    /// Why it cannot be used. Nil if it can.
    package static var problem: String? {
        // Only root has the sbin folders in its PATH.
        let program = geteuid() != 0 && Files.exists("/usr/sbin/dnsmasq") ? "/usr/sbin/dnsmasq" : "dnsmasq"
        guard let run = try? ChildProcess.run([program, "--version"], limit: .seconds(5)) else {
            return "dnsmasq is not installed"
        }
        // "Dnsmasq version 2.90  Copyright …", in the user's language.
        guard
            let version = run.output.split(whereSeparator: \.isWhitespace).first(where: { $0.first?.isNumber == true })
        else { return "`dnsmasq --version` names no version" }
        let numbers = version.split { !$0.isNumber }.compactMap { Int($0) }
        return numbers.lexicographicallyPrecedes(oldest) ? "dnsmasq \(String(version).shown) is too old" : nil
    }
}
