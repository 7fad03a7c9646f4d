/// The recovery codes that have replaced the first code.
///
/// Every machine has pinned the first code's key. That key therefore still signs each appointment, and a later code
/// only unlocks it. A machine that knows a later code also demands that code's signature, which makes the previous
/// codes useless.
///
///     signature 64 · for each code: public key 32, the locked first key 32, the previous code's signature 64
package struct LaterCodes: Hashable, Sendable {
    package struct Link: Hashable, Sendable {
        package let key: [UInt8]
        /// The first code's private key, encrypted with this code.
        package let lockedSeed: [UInt8]
        /// The previous code's signature over this link.
        package var signature: [UInt8] = []

        package init(key: [UInt8], lockedSeed: [UInt8]) {
            self.key = key
            self.lockedSeed = lockedSeed
        }

        package var signedBytes: [UInt8] { AccessPurpose.laterCode.message(key + lockedSeed) }
    }

    /// The later codes, the oldest first.
    package var links: [Link] = []
    /// The last code's signature over the appointment.
    package var signature: [UInt8] = []

    package init() {}

    /// Whether each code has signed its successor, and the last code has signed the appointment.
    package func confirm(_ appointment: Roster.Appointment, verify: SignatureCheck) -> Bool {
        var key = appointment.recoveryKey
        for link in links {
            guard verify(link.signature, link.signedBytes, key) else { return false }
            key = link.key
        }
        return verify(signature, appointment.signedBytes, key)
    }

    func write(to writer: inout ByteWriter) {
        writer.raw(signature + links.flatMap { $0.key + $0.lockedSeed + $0.signature })
    }

    init(from reader: inout ByteReader) throws(DecodingFailure) {
        signature = try reader.signature()
        while reader.remaining > 0 {
            var link = Link(key: try reader.key(), lockedSeed: try reader.key())
            link.signature = try reader.signature()
            links.append(link)
        }
    }
}
