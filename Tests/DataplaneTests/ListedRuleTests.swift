import Testing

@testable import Dataplane

@Suite struct ListedRuleTests {
    private let ruleset = #"""
        {"nftables": [{"metainfo": {"version": "1.0.6"}}, {"chain": {"family": "ip6", "table": "rule", "name": "expr"}},
        {"rule": {"family": "inet", "table": "family", "chain": "table", "comment": "ct \"}], new \\", "expr": [
          {"match": {"op": "in", "left": {"ct": {"key": "state"}}, "right": ["new", 8]}}, {"accept": null}]}},
        {"rule": {"expr": [{"dnat": {"family": "ip6"}}], "table": "nat", "family": "ip"}}]}
        """#

    @Test func `each statement has its own words, whatever the names and comments say`() {
        let match: Set = ["match", "op", "in", "left", "ct", "key", "state", "right", "new"]
        let expected = [
            ListedRule(family: "inet", table: "family", statements: [match, ["accept"]]),
            ListedRule(family: "ip", table: "nat", statements: [["dnat", "family", "ip6"]]),
        ]
        #expect(ListedRule.all(inJSON: ruleset) == expected)
        #expect(ListedRule.all(inJSON: #"{"nftables": []}"#) == [])
    }

    @Test func `a ruleset that is cut off, and any other text, is not understood`() {
        let others = ["{}", "]", ":,", #"{"rules": []}"#, "table ip nat { }"]
        for text in ruleset.indices.map({ String(ruleset[..<$0]) }) + others {
            #expect(ListedRule.all(inJSON: text) == nil, "\(text)")
        }
    }
}
