import Addressing
import ControlAPI
import Testing

@testable import NameService
@testable import leasectl

@Suite struct WaitForNameTests {
    @Test(arguments: [
        ("db", "db.felt.internal"), ("my-db_1.HQ", "my-db_1.hq.felt.internal"),
        ("db.hq.Felt.internal.", "db.hq.felt.internal"), ("db.hq.felt-shop.internal", "db.hq.felt-shop.internal"),
    ])
    func `the suffix is optional, and selects the instance`(text: String, expected: String) throws {
        let (fullName, instance) = try NameWaiter.parse(text, default: .unnamed)
        #expect(fullName == expected)
        #expect(expected.hasSuffix(instance.nameSuffix))
    }

    @Test(arguments: ["", ".", "felt.internal", "db..hq", "db:5432", "bäcker", String(repeating: "x.", count: 65)])
    func `a name that can never resolve is refused at once`(text: String) {
        #expect(throws: ControlError.self) { try NameWaiter.parse(text, default: .unnamed) }
    }
}
