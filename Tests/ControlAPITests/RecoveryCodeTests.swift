import ControlAPI
import Testing

@Suite struct RecoveryCodeTests {
    private static let code = "felt-recovery-3f2a-9c01-77d0-e5b4-0a1c-6e28-b9f3-4d57"

    @Test(arguments: [
        code, code.uppercased(), "\u{FEFF}\(code)\r\n", code.replacing("-", with: "–"),
        "Felt recovery code: “\(code)”, added to the safe",
        "3f2a 9c01 77d0 e5b4\n0a1c 6e28 b9f3 4d57",
    ])
    func `a code is found however it was noted`(text: String) throws {
        #expect(try RecoveryCode(foundIn: text).text == Self.code)
    }

    @Test(arguments: ["", String(code.dropLast()), "\(code) \(code.dropLast())0"])
    func `a wrong input is refused without being shown`(text: String) {
        let error = #expect(throws: ControlError.self) { try RecoveryCode(foundIn: text) }
        #expect(error?.message.contains("3f2a") == false)
    }
}
