import LeaseLedger
import TestSeed
import Testing

@testable import Agent
@testable import Keys

@Suite struct KeyRingStateTests {
    private static func ring(_ keys: ClusterKey...) throws -> KeyRingState {
        let ring: KeyRing = try #require(KeyRing(keys))
        return KeyRingState(ring)
    }

    /// Rings as several operators would leave them: all start from one ring, and each is changed by some operations.
    private static func variants(_ count: Int, _ random: inout TestRandom) throws -> [KeyRingState] {
        let pool = (0..<5).map { _ in ClusterKey(bytes: random.bytes(32)) }.compactMap(\.self)
        let first = try ring(pool[0])
        return try (0..<count).map { _ in
            var state = first
            for _ in 0..<Int.random(in: 0...6, using: &random) {
                let key = try #require(pool.randomElement(using: &random))
                switch Int.random(in: 0..<3, using: &random) {
                case 0: try? state.add(key)
                case 1: try? state.use(key.id)
                default: try? state.remove(key.id)
                }
            }
            return state
        }
    }

    @Test(arguments: [testSeed])
    func `merging rings gives the same result in any order, and merging again changes nothing`(seed: UInt64) throws {
        var random = TestRandom(state: seed)
        for _ in 0..<300 {
            let states = try Self.variants(3, &random)
            let one = states[0].merged(with: states[1]).merged(with: states[2])
            let other = states[2].merged(with: states[0].merged(with: states[1]))
            let third = states[1].merged(with: states[2]).merged(with: states[0])
            #expect(one == other && one == third, "seed \(seed)")
            #expect(one.merged(with: states[1]) == one, "seed \(seed)")
            #expect(one.ring.sealing.id == one.sealingID, "seed \(seed)")
        }
    }

    private static func keys(_ names: String...) throws -> [(name: String, key: ClusterKey)] {
        try names.map { name in
            let padding = [UInt8](repeating: 0, count: ClusterKey.length - name.utf8.count)
            return (name, try #require(ClusterKey(bytes: Array(name.utf8) + padding)))
        }
    }

    @Test func `whatever is done to a few rings, merging them gives the same result in every order`() throws {
        let keys = try Self.keys("A", "B", "C")
        var search = KeyRingSearch(from: [("A", try Self.ring(keys[0].key), [])], keys: keys, steps: 4)
        #expect(search.counterexample(upTo: 8) == nil)
    }

    @Test func `if operators of three partitions add as many keys as allowed, their rings merge alike in every order`()
        throws
    {
        let first = try Self.keys("A")[0].key
        var starts: [(name: String, ring: KeyRingState, removed: Set<KeyID>)] = []
        for partition in ["X", "Y", "Z"] {
            var ring = try Self.ring(first)
            for number in 1..<KeyRingState.maxKeys { try ring.add(try Self.keys("\(partition)\(number)")[0].key) }
            starts.append((partition, ring, []))
        }
        var search = KeyRingSearch(from: starts, keys: try Self.keys("X1", "Y7"), steps: 2)
        #expect(search.counterexample(upTo: 4) == nil)
    }

    @Test func `a removed key stays removed, however many are removed after it`() throws {
        let keys = try Self.keys("A", "B")
        var absent = try Self.ring(keys[0].key)
        try absent.add(keys[1].key)
        var present = absent
        try present.remove(keys[1].key.id)
        for number in 0..<60 {
            let key = try Self.keys("later \(number)")[0].key
            try present.add(key)
            try present.remove(key.id)
        }
        var search = KeyRingSearch(
            from: [("absent", absent, []), ("present", present, [keys[1].key.id])], keys: keys, steps: 2)
        #expect(search.counterexample(upTo: 5) == nil)
    }

    @Test(arguments: [testSeed])
    func `a ring stays the same through encoding, and a truncated or extended encoding is refused`(seed: UInt64) throws
    {
        var random = TestRandom(state: seed)
        for state in try Self.variants(20, &random) {
            let bytes = state.encoded
            #expect(try KeyRingState(encoded: bytes) == state, "seed \(seed)")
            for length in 0..<bytes.count {
                #expect(throws: DecodingFailure.self, "seed \(seed)") {
                    try KeyRingState(encoded: Array(bytes.prefix(length)))
                }
            }
            #expect(throws: DecodingFailure.self) { try KeyRingState(encoded: bytes + [0]) }
        }
    }

    @Test func `rings and tokens that an earlier release has written are read`() throws {
        func bytes(_ hexadecimal: String) -> [UInt8] {
            let digits = Array(hexadecimal.filter { $0 != " " })
            return stride(from: 0, to: digits.count, by: 2).compactMap { UInt8(String(digits[$0...$0 + 1]), radix: 16) }
        }
        let old: ClusterKey = try #require(ClusterKey(bytes: Array(0..<32)))
        let new: ClusterKey = try #require(ClusterKey(bytes: Array(1...32)))
        let sealing = "0000000000000001 0102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f20"
        let other = "0000000000000000 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"
        let rotated = try KeyRingState(encoded: bytes("01 9ceaea6a 0000000000000002 02 \(sealing) \(other) 00"))
        #expect(rotated.ring.keys == [new, old] && rotated.isOutdated(old.id))
        let removed = try KeyRingState(
            encoded: bytes("01 9ceaea6a 0000000000000002 01 \(sealing) 01 b53ae5d6 0000000000000003"))
        #expect(removed.ring.keys == [new] && removed.wasRemoved(old.id))
        #expect(rotated.merged(with: removed) == removed.merged(with: rotated))
        #expect(rotated.merged(with: removed).ring.keys == [new])
        let token = "felt1-AQABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fAAAAAAAAAAcBBMCoAAEhGe0TA3Y"
        #expect(try JoinToken(parsing: token).key == old)
    }

    @Test func `in a rotation added keys open, the key in use seals, and a removed key is gone permanently`() throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var state = try Self.ring(old)
        try state.add(new)
        #expect(state.sealingID == old.id && state.ids == [old.id, new.id])
        #expect(throws: KeyRingError.seals(old.id)) { try state.remove(old.id) }
        let once = state
        try state.add(new)
        #expect(state == once)
        #expect(!state.isOutdated(old.id))
        try state.use(new.id)
        #expect(state.ids == [new.id, old.id] && state.isOutdated(old.id))
        try state.remove(old.id)
        #expect(state.ids == [new.id] && state.wasRemoved(old.id))
        #expect(throws: KeyRingError.wasRemoved(old.id)) { try state.add(old) }
        #expect(throws: KeyRingError.unknown(old.id)) { try state.use(old.id) }
        // A node that was away brings the key along. It stays removed.
        #expect(try state.merged(with: Self.ring(old)) == state)
    }

    @Test func `a key that one operator removed while another chose it seals until there is another choice`() throws {
        let (first, second) = (ClusterKey(), ClusterKey())
        var one = try Self.ring(first)
        try one.add(second)
        var other = one
        try one.remove(second.id)
        try other.use(second.id)
        let merged = one.merged(with: other)
        #expect(merged.sealingID == second.id && merged.ids == [second.id, first.id])
    }

    @Test func `the ring is bounded, and absurd clocks are refused`() throws {
        var state = try Self.ring(ClusterKey())
        for _ in 1..<KeyRingState.maxKeys { try state.add(ClusterKey()) }
        #expect(throws: KeyRingError.full) { try state.add(ClusterKey()) }
        var absurd = state.encoded
        absurd[5] = 0xFF
        #expect(throws: DecodingFailure.valueOutOfRange) { try KeyRingState(encoded: absurd) }
    }

    @Test func `only a key that the cluster never had is unknown`() throws {
        let (old, new, foreign) = (ClusterKey(), ClusterKey(), ClusterKey())
        var state = try Self.ring(old)
        try state.add(new)
        try state.use(new.id)
        try state.remove(old.id)
        #expect(state.unknownKeys(in: KeyRing(sealing: foreign, others: [new, old])) == [foreign.id])
    }

    @Test func `an old token changes nothing, and does not bring a removed key back`() throws {
        let (old, new) = (ClusterKey(), ClusterKey())
        var state = try Self.ring(old)
        try state.add(new)
        try state.use(new.id)
        let rotated = state
        let isKnown = state.join(with: old)
        #expect(isKnown && state == rotated)
        try state.remove(old.id)
        let isBack = state.join(with: old)
        #expect(!isBack && state.ids == [new.id])
        // A node that was away for the whole rotation returns with a new token.
        var absent = try Self.ring(old)
        let hasJoined = absent.join(with: new)
        #expect(hasJoined && absent.sealingID == new.id)
        #expect(absent.merged(with: state).ids == [new.id])
    }

    @Test func `only texts of eight digits are ids`() {
        let id = KeyID(bits: 0x0A0B_0C0D)
        #expect("\(id)" == "0a0b0c0d" && KeyID(parsing: "0a0b0c0d") == id)
        for text in ["", "a0b0c0d", "0a0b0c0d0", "0x0b0c0d", "+a0b0c0d", "0a0b0c0g"] {
            #expect(KeyID(parsing: text) == nil, "\(text)")
        }
    }
}
