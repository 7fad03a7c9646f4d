internal import Addressing

/// The encoded record, format 2, big-endian: a fixed header, then fields of tag 1 · length 2 · value.
///
///     format 1 · nodeID 16 · public key 32 · sequence 8 · run nonce 8
///     1 name 1+n · 2 software 1+n · 3 role 1 · 4 fingerprint 8 · 5 endpoint: family 1, address 4|16, port 2 ·
///     6 public IP: family 1, address 4|16 · 7 tunnel: backend 1, data [VXLAN: VNI 4, VTEP MAC 6;
///     WireGuard: public key 32, port 2; auto: requires encryption 1] ·
///     8 claim: subnet 5, class 1, tenure 1, epoch 8 · 9 next claim · 10 pin: subnet 5 ·
///     11 security: X25519 key 32, ids of cluster keys 4 each ·
///     13 the node is behind NAT: empty · 14 paths: flags 1 (1: it relays packets; 2, 4, 8: see `LastRelease`) ·
///     15 its containers have IPv6: empty · 16 link-local address: family 1, address 16 ·
///     17 link: flags 1 (1: it has an IPv6 network, 2: no plain routes), hardware address 6 (zero: none),
///     [MTU 2] ·
///     18 public name 1+n · 19 the node is metered: [its contact 16] · 20 mark of the guests 8 ·
///     23 name of the instance 1+n ·
///     24 access: present 1 [stamp of the roster 44], present 1 [invitation 4, signature 64],
///     [flags 1 (1, 2: see `LastRelease`; 4: it lacks names; 8: it cannot enforce the rules)]
///
/// A later release can add tags, repeat an endpoint, public IP or tunnel, or append to a value (except to the list of
/// tag 11). This release skips what it does not know, including addresses of an unknown family, and keeps unknown
/// roles, classes and backends as numbers. `SignedRecord` passes the bytes on unchanged. The format number stays,
/// because nodes skip records of another format.
extension NodeRecord {
    private static let format: UInt8 = 2
    package static let maxNameLength = 63
    package static let maxSoftwareLength = 31
    /// The maximum number of a node's endpoints that peers try.
    package static let maxEndpoints = 4
    /// The largest valid sequence number or epoch. No node can reach it.
    package static let maxCounter: UInt64 = 1 << 48

    /// The numbers are stored and sent, so they never change. 12 is retired: never reuse it.
    private enum Tag: UInt8 {
        case name = 1
        case software = 2
        case role = 3
        case fingerprint = 4
        case endpoint = 5
        case publicIP = 6
        case tunnel = 7
        case claim = 8
        case next = 9
        case pin = 10
        case security = 11
        case behindNAT = 13
        case paths = 14
        case ipv6 = 15
        case linkLocal = 16
        case link = 17
        case publicName = 18
        case metered = 19
        case guestMark = 20
        case instance = 23
        case access = 24
    }

    package func encoded() -> [UInt8] {
        var writer = ByteWriter(reserving: 256)
        writer.integer(Self.format)
        writer.nodeID(nodeID)
        writer.raw(publicKey)
        writer.integer(version.sequence)
        writer.integer(version.runNonce)
        func write(_ tag: Tag, _ writeValue: (inout ByteWriter) -> Void) { writer.field(tag.rawValue, writeValue) }
        write(.name) { $0.text(name) }
        write(.software) { $0.text(software) }
        write(.role) { $0.integer(role.rawValue) }
        write(.fingerprint) { $0.integer(fingerprint) }
        for endpoint in endpoints { write(.endpoint) { $0.endpoint(endpoint) } }
        for address in publicIPs { write(.publicIP) { $0.address(address) } }
        for tunnel in tunnels { write(.tunnel) { $0.tunnel(tunnel) } }
        if let claim { write(.claim) { $0.claim(claim) } }
        if let next { write(.next) { $0.claim(next) } }
        if let pin { write(.pin) { $0.block(pin) } }
        if let security { write(.security) { $0.raw(security.encoded) } }
        if let access { write(.access) { $0.access(access) } }
        if isBehindNAT { write(.behindNAT) { _ in } }
        write(.paths) { $0.integer(LastRelease.pathFlags | (relaysPackets ? 1 : 0)) }
        if hasIPv6 { write(.ipv6) { _ in } }
        if let linkLocal { write(.linkLocal) { $0.address(linkLocal) } }
        if let link { write(.link) { $0.link(link) } }
        if let name = instance.name { write(.instance) { $0.text(name) } }
        if let publicName { write(.publicName) { $0.text(publicName) } }
        if isMetered { write(.metered) { if let contact { $0.nodeID(contact) } } }
        if guestMark > 0 { write(.guestMark) { $0.integer(guestMark) } }
        return writer.bytes
    }

    package init(encoded body: [UInt8]) throws(DecodingFailure) {
        var reader = ByteReader(body)
        let format = try reader.integer(UInt8.self)
        guard format == Self.format || format == Self.previousFormat else { throw .unknownFormat(format) }
        let nodeID = try reader.nodeID()
        let publicKey = Array(try reader.slice(32))
        let version = RecordVersion(sequence: try reader.integer(), runNonce: try reader.integer())
        self.init(nodeID: nodeID, publicKey: publicKey, version: version)
        if format == Self.format { try readFields(&reader) } else { try readPreviousFormat(&reader) }
        try check()
    }

    private mutating func readFields(_ reader: inout ByteReader) throws(DecodingFailure) {
        while reader.remaining > 0 {
            let (tag, bytes) = try reader.field()
            var value = ByteReader(bytes)
            switch Tag(rawValue: tag) {
            case .name: name = try value.text(maxBytes: Self.maxNameLength)
            case .software: software = try value.text(maxBytes: Self.maxSoftwareLength)
            case .role: role = NodeRole(rawValue: try value.integer())
            case .fingerprint: fingerprint = try value.integer()
            case .endpoint:
                if let address = try value.addressIfKnown() {
                    endpoints.append(Endpoint(address: address, port: try value.integer()))
                }
            case .publicIP: if let address = try value.addressIfKnown() { publicIPs.append(address) }
            case .tunnel: tunnels.append(try value.tunnel())
            case .claim: claim = try value.claim()
            case .next:
                next = try value.claim()
                // The next claim stays tentative. It gets a stronger class only by replacing the current claim.
                next?.claimClass = .tentative
            case .pin: pin = try value.block()
            case .security: security = try NodeSecurity(encoded: bytes)
            case .access: access = try value.access()
            case .behindNAT: isBehindNAT = true
            case .ipv6: hasIPv6 = true
            case .linkLocal: linkLocal = (try? value.address()).flatMap { $0.v6?.isLinkLocal == true ? $0 : nil }
            case .publicName:
                publicName = (try? value.text(maxBytes: Self.maxNameLength)).flatMap { Self.isHostName($0) ? $0 : nil }
            case .instance:
                instance = (try? Instance(parsing: value.text(maxBytes: Instance.maxNameLength))) ?? .unnamed
            case .link: link = try? value.link()
            case .paths: relaysPackets = (bytes.first ?? 0) & 1 != 0
            case .metered:
                isMetered = true
                contact = (try? value.nodeID()).flatMap { $0 == nodeID ? nil : $0 }
            case .guestMark: guestMark = (try? value.integer()) ?? 0
            case nil: break
            }
        }
    }

    /// Whether a record can hold the text as its public name.
    package static func isHostName(_ text: String) -> Bool {
        (1...maxNameLength).contains(text.utf8.count) && text.first != "-"
            && text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "-._".contains($0)) }
    }

    /// Throws if the record contains values that no release writes.
    private func check() throws(DecodingFailure) {
        guard version.sequence <= Self.maxCounter, !name.isEmpty, !endpoints.contains(where: { $0.port == 0 }),
            next == nil || next?.subnet != claim?.subnet
        else { throw .valueOutOfRange }
    }

    /// Returns the owner of an encoded record, without decoding the rest. Nil if the body is too short.
    package static func nodeID(ofEncoded body: ArraySlice<UInt8>) -> NodeID? {
        NodeID(networkBytes: body.dropFirst().prefix(16))
    }
}

extension ByteWriter {
    fileprivate mutating func claim(_ claim: Claim) {
        block(claim.subnet)
        integer(claim.claimClass.rawValue)
        integer(claim.tenure)
        integer(claim.epoch)
    }

    fileprivate mutating func link(_ link: NodeLink) {
        integer(UInt8(link.hasIPv6Network ? 1 : 0) | UInt8(link.declinesPlainRoutes ? 2 : 0))
        raw(link.hardwareAddress?.networkBytes ?? [UInt8](repeating: 0, count: 6))
        if let mtu = link.mtu { integer(mtu) }
    }

    fileprivate mutating func tunnel(_ tunnel: BackendData) {
        integer(tunnel.kind.rawValue)
        switch tunnel {
        case .vxlan(let vni, let vtepMAC):
            integer(vni)
            raw(vtepMAC.networkBytes)
        case .hostGateway, .alloc: break
        case .wireGuard(let offer):
            raw(offer.publicKey)
            integer(offer.port)
        case .other(_, let data): raw(data)
        }
    }
}

extension ByteReader {
    fileprivate mutating func claim() throws(DecodingFailure) -> Claim {
        let subnet = try block()
        let claimClass = ClaimClass(rawValue: try integer())
        let tenure = try integer(UInt8.self)
        let epoch = try integer(UInt64.self)
        guard tenure < 64, epoch <= NodeRecord.maxCounter else { throw .valueOutOfRange }
        return Claim(subnet: subnet, claimClass: claimClass, tenure: tenure, epoch: epoch)
    }

    fileprivate mutating func link() throws(DecodingFailure) -> NodeLink {
        let flags = try integer(UInt8.self)
        let address = MACAddress(networkBytes: try slice(6))
        return NodeLink(
            hardwareAddress: address?.isUnicast == true ? address : nil, hasIPv6Network: flags & 1 != 0,
            declinesPlainRoutes: flags & 2 != 0, mtu: try? integer(UInt16.self))
    }

    fileprivate mutating func tunnel() throws(DecodingFailure) -> BackendData {
        let kind = BackendKind(rawValue: try integer())
        switch kind {
        case .vxlan:
            let vni = try integer(UInt32.self)
            guard vni < 1 << 24, let vtepMAC = MACAddress(networkBytes: try slice(6)), vtepMAC.isUnicast else {
                throw .valueOutOfRange
            }
            return .vxlan(vni: vni, vtepMAC: vtepMAC)
        case .hostGateway: return .hostGateway
        case .alloc: return .alloc
        case .wireGuard:
            let publicKey = Array(try slice(32))
            let port = try integer(UInt16.self)
            guard port != 0 else { throw .valueOutOfRange }
            return .wireGuard(WireGuardOffer(publicKey: publicKey, port: port))
        default: return .other(kind, Array(try slice(remaining)))
        }
    }
}

// MARK: Release 0.2

/// Format 1, read-only, for records that databases still contain. Fixed fields, then tag 1 · length 1 · value.
///
///     role 1 · name 1+n · software 1+n · fingerprint 8 · endpoint · public IP · backend · claim 1 [1: a claim]
extension NodeRecord {
    private static let previousFormat: UInt8 = 1

    private mutating func readPreviousFormat(_ reader: inout ByteReader) throws(DecodingFailure) {
        role = NodeRole(rawValue: try reader.integer())
        name = try reader.text(maxBytes: Self.maxNameLength)
        software = try reader.text(maxBytes: Self.maxSoftwareLength)
        fingerprint = try reader.integer()
        endpoints = [try reader.endpoint()]
        publicIPs = [try reader.address()]
        tunnels = [try reader.tunnel()]
        if try reader.integer(UInt8.self) == 1 { claim = try Self.previousClaim(&reader) }
        while reader.remaining > 0 {
            let tag = try reader.integer(UInt8.self)
            let bytes = try reader.slice(Int(try reader.integer(UInt8.self)))
            var value = ByteReader(bytes)
            switch tag {
            case 1: security = try NodeSecurity(encoded: bytes)
            case 16: pin = try value.block()
            case 17: next = try Self.previousClaim(&value)
            default: break
            }
        }
    }

    private static func previousClaim(_ reader: inout ByteReader) throws(DecodingFailure) -> Claim {
        var claim = try reader.claim()
        guard let claimClass = ClaimClass(previous: claim.claimClass.rawValue) else { throw .valueOutOfRange }
        claim.claimClass = claimClass
        return claim
    }
}

extension ClaimClass {
    /// Converts a class from release 0.2, which numbered them from 0 to 4. Nil for any other number.
    package init?(previous number: UInt8) {
        guard number <= 4 else { return nil }
        self.init(rawValue: 32 * (number + 1))
    }
}
