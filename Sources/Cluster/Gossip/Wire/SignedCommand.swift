internal import LeaseLedger

/// An operator's command for another node of a managed cluster.
package struct SignedCommand: Hashable, Sendable {
    let command: LeaseCommand
    let dryRun: Bool
    let number: UInt64
    /// The run nonce of the receiver.
    let instance: UInt64
    var signature: [UInt8] = []

    func signedBytes(for target: NodeID) -> [UInt8] {
        AccessPurpose.command.message {
            $0.nodeID(target)
            writeFields(to: &$0)
        }
    }

    private func writeFields(to writer: inout ByteWriter) {
        for value in [command, dryRun, number, instance] as [any WireValue] { value.write(to: &writer) }
    }
}

extension SignedCommand: WireValue {
    func write(to writer: inout ByteWriter) {
        writeFields(to: &writer)
        writer.raw(signature)
    }
}

extension ByteReader {
    mutating func signedCommand() throws(DecodingFailure) -> SignedCommand {
        SignedCommand(
            command: try leaseCommand(), dryRun: try integer(UInt8.self) == 1, number: try integer(),
            instance: try integer(), signature: try signature())
    }
}
