/// The program that answers queries for containers' names.
package enum Dnsmasq {
    package static let advice =
        "install dnsmasq \(Requirement.dnsmasq.oldest) or later (Debian and Ubuntu: dnsmasq-base)"

    /// Hosts files have no wildcards. A container with subdomains is listed under this one, and the relay asks for it
    /// instead of any other.
    package static let wildcardLabel = "wildcard"

    /// The message that dnsmasq is not installed, or nil if it is. Unlike `problem`, this runs no program.
    package static var absence: String? { Requirement.path(of: "dnsmasq") == nil ? "dnsmasq is not installed" : nil }

    /// Why it cannot be used. Nil if it can.
    package static var problem: String? { problem(with: Requirement.dnsmasq.installed) }

    package static func problem(with version: ProgramVersion?) -> String? {
        if let absence { return absence }
        guard let version else { return "`dnsmasq --version` names no version" }
        return version < Requirement.dnsmasq.oldest ? "dnsmasq \(version) is too old" : nil
    }

    /// Whether --hostsdir works. Releases before 2.88 never remove a name, and 2.88 corrupts its cache when it does.
    package static func followsHostsFolder(_ version: ProgramVersion) -> Bool { version >= ProgramVersion(2, 89) }
}
