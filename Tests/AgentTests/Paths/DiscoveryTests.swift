import Testing

@testable import Agent

@Suite struct DiscoveryTests {
    @Test func `a node that is alone announces itself ever more rarely, and often again after its peers have gone`() {
        var discovery = DiscoveryState()
        let alone = (0..<8).map { _ in discovery.nextWait(isAlone: true) }
        #expect(alone.first == .seconds(1) && alone.last == .seconds(30) && alone == alone.sorted())
        #expect(discovery.nextWait(isAlone: false) == .seconds(120))
        #expect(discovery.nextWait(isAlone: true) == .milliseconds(500))
    }
}
