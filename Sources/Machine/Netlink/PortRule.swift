package import Addressing
internal import CNetlink
internal import Glibc

/// A routing rule for the UDP packets that this machine sends to one port: `iif lo ipproto udp dport PORT lookup
/// TABLE`.
package struct PortRule: Sendable {
    let family: IPFamily
    let priority: UInt32
    let port: UInt16
    let table: UInt32

    package init(family: IPFamily, priority: UInt32, port: UInt16, table: UInt32) {
        self.family = family
        self.priority = priority
        self.port = port
        self.table = table
    }
}

extension NetlinkSocket {
    /// Sends RTM_NEWRULE with NLM_F_EXCL, so EEXIST means that the rule is in place.
    package mutating func put(_ rule: PortRule) throws(NetlinkError) {
        do {
            try change("add a routing rule", RTM_NEWRULE, rule, flags: NLM_F_CREATE | NLM_F_EXCL)
        } catch  where error.code == EEXIST {}
    }

    package mutating func remove(_ rule: PortRule) throws(NetlinkError) {
        do { try change("remove a routing rule", RTM_DELRULE, rule, flags: 0) } catch  where error.code == ENOENT {}
    }

    private mutating func change(_ operation: String, _ type: Int, _ rule: PortRule, flags: Int32) throws(NetlinkError)
    {
        // FRA_IIFNAME, FRA_PRIORITY, FRA_TABLE, FRA_IP_PROTO and FRA_DPORT_RANGE (linux/fib_rules.h).
        let (incoming, priority, table, transport, ports) = (3, 6, 15, 22, 24)
        // fib_rule_hdr has the layout of rtmsg. The type is its action, FR_ACT_TO_TBL.
        var header = rtmsg()
        header.rtm_family = UInt8(rule.family.number)
        header.rtm_type = 1
        try change(operation, type, header, flags: flags) { message in
            message.put(incoming, name: "lo")
            message.put(priority, rule.priority)
            message.put(table, rule.table)
            message.put(transport, UInt8(IPPROTO_UDP))
            message.put(ports, bytes: [rule.port, rule.port].withUnsafeBytes { Array($0) })
        }
    }
}
