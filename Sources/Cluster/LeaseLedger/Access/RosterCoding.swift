internal import Addressing

/// The encoded roster, format 1, big-endian: a fixed header, then fields of tag 1 · length 2 · value.
///
///     format 1 · recovery key 32 · generation 4 · admin 16 · admin's key 32 · recovery key's signature 64 ·
///     version 8 · earlier removals 4
///     1 hash of a cluster key 32 · 2 machine: nodeID 16, name, groups, subnet? 5, invitation? 4,
///     [previous names, is moving 1, count 1, endpoints, [has joined since the last apply 1]] ·
///     3 invitation: key 32, groups, uses 2, expiry? 4, state 1 ·
///     4 rule: two parties (kind 1, name or nodeID), services (count 1, each as text); a receiver of kind 3 is a
///     container's name and another party ·
///     5 removal: nodeID 16, name, invitation? 4, [previous names, groups, subnet? 5, count 1, endpoints,
///     fields of rules, a field 2 with the successor's nodeID] ·
///     6 later recovery codes: see `LaterCodes` · 7 the recovery line was shown: empty ·
///     8 edits: earlier ones 4, then fields of kind 1 · length 2 · id 8, a rule or a nodeID, groups ·
///     9 the number of edits at the last apply 4
///
/// A byte before each value with `?` says whether it is present. Values in brackets are left out if all are empty.
/// A later release can add tags, parties and services. This release keeps such fields when it signs a new version, and
/// allows nothing by a rule that it does not understand.
extension Roster {
    private static let format: UInt8 = 1
    /// The maximum size of an encoded roster in bytes, including the admin's signature.
    package static let maxBytes = 64 << 10

    fileprivate enum Tag: UInt8 {
        case key = 1
        case machine, invitation, rule, removal, laterCodes, recoveryLine, edits, editsAtApply
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter(reserving: 512)
        writer.integer(Self.format)
        writer.raw(appointment.recoveryKey)
        writer.integer(appointment.generation)
        writer.nodeID(appointment.admin)
        writer.raw(appointment.adminKey + appointment.signature)
        writer.integer(version)
        writer.integer(earlierRemovals)
        func write(_ tag: Tag, _ writeValue: (inout ByteWriter) -> Void) { writer.field(tag.rawValue, writeValue) }
        for digest in keyDigests { write(.key) { $0.raw(digest) } }
        for (node, machine) in machines.sorted(by: { $0.key < $1.key }) {
            write(.machine) {
                $0.nodeID(node)
                $0.text(machine.name)
                $0.words(machine.groups)
                $0.optional(machine.subnet) { $0.block($1) }
                $0.optional(machine.invitation) { $0.integer($1) }
                let hasFlags = machine.isMoving || machine.hasJoinedSinceApply
                guard !machine.formerNames.isEmpty || hasFlags || !machine.endpoints.isEmpty else { return }
                $0.words(machine.formerNames)
                $0.integer(UInt8(machine.isMoving ? 1 : 0))
                $0.endpoints(machine.endpoints)
                if machine.hasJoinedSinceApply { $0.integer(UInt8(1)) }
            }
        }
        for invitation in invitations {
            write(.invitation) {
                $0.raw(invitation.key)
                $0.words(invitation.groups)
                $0.integer(invitation.uses)
                $0.optional(invitation.expires) { $0.integer($1.seconds) }
                $0.integer(invitation.state.rawValue)
            }
        }
        for rule in rules { write(.rule) { $0.rule(rule) } }
        for removal in removals { write(.removal) { $0.removal(removal) } }
        if let laterCodes { write(.laterCodes) { laterCodes.write(to: &$0) } }
        if isRecoveryLineShown { write(.recoveryLine) { _ in } }
        if !edits.isEmpty || earlierEdits > 0 {
            write(.edits) {
                $0.integer(earlierEdits)
                for edit in edits { $0.edit(edit) }
            }
        }
        if let editsAtApply { write(.editsAtApply) { $0.integer(editsAtApply) } }
        return writer.bytes + unknown
    }

    /// Decodes a roster. Does not verify any signature.
    package init(encoded: ArraySlice<UInt8>) throws(DecodingFailure) {
        guard encoded.count + SignedRecord.signatureLength <= Self.maxBytes else { throw .lengthOutOfRange }
        var reader = ByteReader(encoded)
        let format = try reader.integer(UInt8.self)
        guard format == Self.format else { throw .unknownFormat(format) }
        self.init(
            Appointment(
                recoveryKey: try reader.key(), generation: try reader.integer(), admin: try reader.nodeID(),
                adminKey: try reader.key()))
        appointment.signature = try reader.signature()
        version = try reader.integer()
        earlierRemovals = try reader.integer()
        var kept = ByteWriter()
        while reader.remaining > 0 {
            let (tag, bytes) = try reader.field()
            if try !read(Tag(rawValue: tag), bytes) { kept.field(tag) { $0.raw(bytes) } }
        }
        unknown = kept.bytes
        guard version <= NodeRecord.maxCounter, appointment.generation < 1 << 31, earlierRemovals < 1 << 31,
            (1...Self.maxKeys).contains(keyDigests.count)
        else { throw .valueOutOfRange }
    }

    /// - Returns: whether this release understands the field.
    private mutating func read(_ tag: Tag?, _ bytes: ArraySlice<UInt8>) throws(DecodingFailure) -> Bool {
        var value = ByteReader(bytes)
        switch tag {
        case .key: keyDigests.append(try value.key())
        case .machine:
            let node = try value.nodeID()
            var machine = Machine(name: try value.text(maxBytes: NodeRecord.maxNameLength), groups: try value.groups())
            if try value.isPresent() { machine.subnet = try value.block() }
            machine.invitation = try value.optionalNumber()
            if value.remaining > 0 {
                machine.formerNames = try value.names()
                machine.isMoving = try value.isPresent()
                machine.endpoints = try value.endpoints()
            }
            if value.remaining > 0 { machine.hasJoinedSinceApply = try value.integer(UInt8.self) == 1 }
            machines[node] = machine
        case .invitation:
            var invitation = Invitation(
                key: try value.key(), groups: try value.groups(), uses: try value.integer(),
                expires: try value.optionalNumber().map { ClusterTime(seconds: $0) })
            invitation.state = Invitation.State(rawValue: try value.integer()) ?? .cancelled
            invitations.append(invitation)
        case .rule:
            guard let rule = try? value.rule() else { return false }
            rules.append(rule)
        case .removal: removals.append(try value.removal())
        case .laterCodes: laterCodes = try LaterCodes(from: &value)
        case .recoveryLine: isRecoveryLineShown = true
        case .edits:
            earlierEdits = try value.integer()
            guard earlierEdits < 1 << 31 else { throw .valueOutOfRange }
            while value.remaining > 0 { if let edit = try value.edit() { edits.append(edit) } }
        case .editsAtApply: editsAtApply = try value.integer(UInt32.self)
        case nil: return false
        }
        return true
    }

    /// Drops the fields of later releases. A new admin signs nothing that it cannot show to its operator.
    package mutating func dropUnknownFields() { unknown = [] }
}

extension ByteWriter {
    fileprivate mutating func words(_ words: [String]) {
        integer(UInt8(clamping: words.count))
        for word in words { text(word) }
    }

    fileprivate mutating func rule(_ rule: AllowRule) {
        party(rule.from)
        party(rule.to)
        words(rule.services.map(\.description))
    }

    fileprivate mutating func removal(_ removal: Roster.Removal) {
        nodeID(removal.nodeID)
        text(removal.name)
        optional(removal.invitation) { $0.integer($1) }
        guard removal != Roster.Removal(removal.nodeID, name: removal.name, invitation: removal.invitation) else {
            return
        }
        words(removal.machine.formerNames)
        words(removal.machine.groups)
        optional(removal.machine.subnet) { $0.block($1) }
        endpoints(removal.machine.endpoints)
        for named in removal.rules { field(Roster.Tag.rule.rawValue) { $0.rule(named) } }
        if let successor = removal.successor { field(Roster.Tag.machine.rawValue) { $0.nodeID(successor) } }
    }

    fileprivate mutating func endpoints(_ endpoints: [Endpoint]) {
        integer(UInt8(clamping: endpoints.count))
        for known in endpoints { endpoint(known) }
    }

    fileprivate mutating func edit(_ edit: RosterEdit) {
        func write(_ kind: UInt8, _ writeValues: (inout ByteWriter) -> Void) {
            field(kind) {
                $0.integer(edit.id)
                writeValues(&$0)
            }
        }
        switch edit.change {
        case .allow(let rule): write(1) { $0.rule(rule) }
        case .disallow(let rule): write(2) { $0.rule(rule) }
        case .remove(let node): write(3) { $0.nodeID(node) }
        case .undoRemoval(let node): write(4) { $0.nodeID(node) }
        case .groups(let node, let groups):
            write(5) {
                $0.nodeID(node)
                $0.words(groups)
            }
        }
    }

    private mutating func party(_ party: AllowRule.Party) {
        switch party {
        case .all: integer(UInt8(0))
        case .group(let name):
            integer(UInt8(1))
            text(name)
        case .machine(let node):
            integer(UInt8(2))
            nodeID(node)
        case .container(let name, let host):
            integer(UInt8(3))
            text(name)
            self.party(host)
        }
    }
}

extension ByteReader {
    fileprivate mutating func optionalNumber() throws(DecodingFailure) -> UInt32? {
        try isPresent() ? try integer(UInt32.self) : nil
    }

    fileprivate mutating func groups() throws(DecodingFailure) -> [String] {
        var groups: [String] = []
        for _ in 0..<(try integer(UInt8.self)) { groups.append(try group()) }
        guard groups.count <= Roster.maxGroups else { throw .lengthOutOfRange }
        return groups
    }

    fileprivate mutating func names() throws(DecodingFailure) -> [String] {
        var names: [String] = []
        for _ in 0..<(try integer(UInt8.self)) { names.append(try text(maxBytes: NodeRecord.maxNameLength)) }
        return names
    }

    fileprivate mutating func removal() throws(DecodingFailure) -> Roster.Removal {
        var removal = Roster.Removal(
            try nodeID(), name: try text(maxBytes: NodeRecord.maxNameLength), invitation: try optionalNumber())
        guard remaining > 0 else { return removal }
        removal.machine.formerNames = try names()
        removal.machine.groups = try groups()
        if try isPresent() { removal.machine.subnet = try block() }
        removal.machine.endpoints = try endpoints()
        while remaining > 0 {
            let (tag, bytes) = try field()
            var value = ByteReader(bytes)
            if tag == Roster.Tag.rule.rawValue, let rule = try? value.rule() { removal.rules.append(rule) }
            if tag == Roster.Tag.machine.rawValue { removal.successor = try? value.nodeID() }
        }
        return removal
    }

    fileprivate mutating func endpoints() throws(DecodingFailure) -> [Endpoint] {
        var endpoints: [Endpoint] = []
        for _ in 0..<(try integer(UInt8.self)) { endpoints.append(try endpoint()) }
        return endpoints
    }

    /// Reads an edit. Nil if only a later release understands it.
    fileprivate mutating func edit() throws(DecodingFailure) -> RosterEdit? {
        let (kind, bytes) = try field()
        var value = ByteReader(bytes)
        let id = try value.integer(UInt64.self)
        let change: RosterEdit.Change? =
            switch kind {
            case 1: (try? value.rule()).map { .allow($0) }
            case 2: (try? value.rule()).map { .disallow($0) }
            case 3: .remove(try value.nodeID())
            case 4: .undoRemoval(try value.nodeID())
            case 5: .groups(try value.nodeID(), try value.groups())
            default: nil
            }
        return change.map { RosterEdit(id: id, change: $0) }
    }

    private mutating func group() throws(DecodingFailure) -> String {
        let name = try text(maxBytes: Roster.maxGroupNameLength)
        guard Roster.isGroupName(name) else { throw .valueOutOfRange }
        return name
    }

    private mutating func containerName() throws(DecodingFailure) -> String {
        let name = try text(maxBytes: 63)
        let isPlain = name.allSatisfy { $0.isASCII && ($0.isLowercase || $0.isNumber || "-_".contains($0)) }
        guard isPlain, !name.isEmpty else { throw .valueOutOfRange }
        return name
    }

    private mutating func party(mayBeContainer: Bool = false) throws(DecodingFailure) -> AllowRule.Party {
        switch try integer(UInt8.self) {
        case 0: .all
        case 1: .group(try group())
        case 2: .machine(try nodeID())
        case 3 where mayBeContainer: .container(try containerName(), on: try party())
        default: throw .valueOutOfRange
        }
    }

    fileprivate mutating func rule() throws(DecodingFailure) -> AllowRule {
        var rule = AllowRule(from: try party(), to: try party(mayBeContainer: true))
        for _ in 0..<(try integer(UInt8.self)) {
            guard let service = AllowRule.Service(parsing: try text(maxBytes: 32)) else { throw .valueOutOfRange }
            rule.services.append(service)
        }
        // Reject trailing bytes: a later release may use them to narrow the rule.
        guard remaining == 0, rule.services.count <= AllowRule.maxServices else { throw .lengthOutOfRange }
        return rule
    }
}
