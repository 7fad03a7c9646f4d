package import Addressing
internal import Formats

/// A name of a container, with its address. The keys are those of `leasectl names -o json`.
package struct NameInfo: Codable, Hashable, Sendable {
    /// The kind of guest that a name belongs to, if it is not a container's.
    package struct Guest: OpenName {
        package let rawValue: String
        package init(rawValue: String) { self.rawValue = rawValue }

        package static let device = Guest(rawValue: "device")
        package static let client = Guest(rawValue: "client")
    }

    /// Such as db.
    package var name: String
    /// Such as db.shop2.felt.internal.
    package var fullName: String
    package var address: AnyIPAddress
    package var node: String
    package var nodeID: NodeIdentifier
    package var liveness: Liveness
    /// Whether the name is a device's or a client's. Nil for a container.
    package var guest: Guest?
    /// True if every name below `fullName` has this address too, and nil otherwise.
    package var subdomains: Bool?
    /// True for a replica or a guest, which may share the name with other machines, and nil otherwise.
    package var shared: Bool?
    /// Such as db.shops.felt.internal, for each group of its machine. Nil without groups.
    package var groupNames: [String]?
    /// Why each of its names in DNS that does not lead to it does not. Nil if all do.
    package var unanswered: [String: String]?

    package init(
        name: String, fullName: String, address: AnyIPAddress, node: String, nodeID: NodeIdentifier, liveness: Liveness,
        guest: Guest? = nil, hasSubdomains: Bool = false
    ) {
        subdomains = hasSubdomains ? true : nil
        self.guest = guest
        self.name = name
        self.fullName = fullName
        self.address = address
        self.node = node
        self.nodeID = nodeID
        self.liveness = liveness
    }

    package var kind: String { guest?.rawValue ?? "container" }

    /// Such as *.proxy.home.felt.internal. Nil without subdomains.
    package var wildcard: String? { subdomains == true ? "*.\(fullName)" : nil }

    /// Such as "printer, a device of shop2". Nil for a container.
    package var guestWords: String? { guest.map { "\(name), a \($0) of \(node)" } }

    /// Whether the text is this name, with or without the machine or group and the suffix, or one of its subdomains.
    package func isCalled(_ text: String) -> Bool { dnsName(for: text) != nil }

    /// Why DNS does not answer the text with this address, although the container is called so.
    package func reason(against text: String) -> String? { unanswered?[dnsName(for: text) ?? bareName] }

    /// Such as db.felt.internal.
    private var bareName: String { ([name[...]] + fullName.split(separator: ".").suffix(2)).joined(separator: ".") }

    private func dnsName(for text: String) -> String? {
        let asked = text.lowercased().split(separator: ".")
        return ([bareName, fullName] + (groupNames ?? [])).first { name in
            let labels = name.split(separator: ".")
            let coversSubdomains = subdomains == true && name != bareName
            return [labels[...], labels.dropLast(2)].contains { form in
                form == (coversSubdomains ? asked.suffix(form.count) : asked[...])
            }
        }
    }
}

extension [NameInfo] {
    /// Why some of these containers' names have no answer, a sentence each. A cluster may have thousands.
    package var reasons: [String] {
        let all = Set(flatMap { ($0.unanswered ?? [:]).values }).sorted()
        let shown = 5
        let rest = "\(all.count - shown) more names are like these; see `leasectl names NAME`"
        return all.prefix(shown) + (all.count > shown ? [rest] : [])
    }
}

/// Selects names. feltd answers with those of a few machines at a time, so that it needs little memory.
package struct NameSelection: Codable, Hashable, Sendable {
    /// The name to select, without machine and suffix.
    package var name: String?
    /// The address whose names to select. 0.5.1 ignores it.
    package var address: String?
    /// The `next` of the previous answer.
    package var from: String?

    package init(name: String? = nil, address: String? = nil) {
        self.name = name
        self.address = address
    }
}

package struct NamePage: Codable, Hashable, Sendable {
    package var names: [NameInfo]
    /// The `from` of the request for the next page. Nil after the last machine.
    package var next: String?

    package init(names: [NameInfo] = []) { self.names = names }
}

extension ControlClient {
    /// Reads all pages. Sorted by name, then by machine.
    package func names(_ selection: NameSelection = NameSelection()) throws(ControlClientError) -> [NameInfo] {
        var (selection, names) = (selection, [NameInfo]())
        repeat {
            let page = try call(ControlMethods.names, selection)
            names += page.names
            selection.from = page.next
        } while selection.from != nil
        return names.sorted { ($0.name, $0.node) < ($1.name, $1.node) }
    }
}

/// A name that a Compose service shares with containers outside its project, on one machine.
package struct SharedName: Codable, Hashable, Sendable {
    /// Such as app.
    package var name: String
    /// The service's container, such as "blog-app-1 (10.244.1.3)".
    package var service: String
    /// The containers outside the project, in the same form. Only an address if no runtime has named it.
    package var others: [String]
    /// Whether an allow rule opens the name on this machine.
    package var isInRule: Bool

    package init(name: String, service: String, others: [String], isInRule: Bool) {
        self.name = name
        self.service = service
        self.others = others
        self.isInRule = isInRule
    }

    package var words: String {
        "the name \(name) covers both \(service), by its Compose service name, and \(others.listed(4))"
            + (isInRule ? "; the allow rules for \(name) open them all" : "")
    }
}

/// The state of names on one machine: `names` in `leasectl status -o json`.
package struct NamesStatus: Codable, Hashable, Sendable {
    /// Such as felt.internal.
    package var suffix: String
    /// --dns-port.
    package var port: UInt16
    /// The port to which queries are diverted. Nil until `leasectl names serve` has run.
    package var divertedPort: UInt16?
    /// Why queries cannot be diverted.
    package var diversionProblem: String?
    /// The kernel module whose absence is that reason.
    package var missingModule: String?
    /// The names in the cluster, and those of this machine's containers.
    package var total = 0
    package var own = 0
    /// Changes whenever the names do.
    package var revision: UInt32 = 0
    /// The names and files that were left out and why, a sentence each.
    package var problems: [String] = []
    /// True if any of `problems` is a file that this machine cannot read or write.
    package var isAtFault: Bool?
    /// The names that Compose services share with containers outside their projects. Nil if there are none.
    package var shared: [SharedName]?
    /// Why names that clients have recently asked for had no answer, a sentence each. Nil if there are none.
    package var refused: [String]?
    /// Why machines' names have no answer, a sentence each. Nil if there are none.
    package var disputed: [String]?
    /// The saved addresses that clients may not call, a sentence each. Nil if there are none.
    package var blocked: [String]?

    package init(suffix: String, port: UInt16) {
        self.suffix = suffix
        self.port = port
    }
}

extension ControlError {
    package static let namesAreOff = ControlError(
        .notFound, "names are off on this machine; start feltd without --no-names")
}
