/// The secret that appoints an admin: 128 random bits, made to be copied by hand. No machine stores it.
///
///     felt-recovery-3f2a-9c01-77d0-e5b4-0a1c-6e28-b9f3-4d57
package struct RecoveryCode: Hashable, Sendable {
    /// 32 hexadecimal digits in lower case.
    package let digits: String

    private static let length = 32

    package init() { digits = (0..<Self.length).map { _ in String(Int.random(in: 0..<16), radix: 16) }.joined() }

    /// Finds the code in pasted or typed text. Case, blanks, dashes and line breaks do not matter, and the prefix may be
    /// missing if the code stands alone.
    package init(foundIn text: String) throws(ControlError) {
        let plain = text.lowercased().filter { $0.isLetter || $0.isNumber }
        let marked = plain.split(separator: "feltrecovery", omittingEmptySubsequences: false).dropFirst()
        let candidates = marked.isEmpty ? [plain] : marked.map { String($0.prefix(Self.length)) }
        let codes = Set(
            candidates.filter { $0.utf8.count == Self.length && $0.allSatisfy { $0.isASCII && $0.isHexDigit } })
        guard let code = codes.first, codes.count == 1 else {
            throw ControlError(
                .badRequest,
                "the input holds \(codes.isEmpty ? "no" : "more than one") recovery code; give the line that `leasectl access "
                    + "enable` printed: felt-recovery- and eight groups of four characters")
        }
        digits = code
    }

    package var text: String {
        "felt-recovery" + stride(from: 0, to: Self.length, by: 4).map { "-\(digits.dropFirst($0).prefix(4))" }.joined()
    }
}
