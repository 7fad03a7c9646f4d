/// The UDP queries that the relay has passed on to dnsmasq, and those that wait for a name.
///
/// A runtime reports a container only once it runs, so its program may ask for its own name before that is published.
/// While a container starts, a query for an unknown name is held and asked again. At other times it is refused at once.
struct OpenQueries<Client> {
    private struct Query {
        var message: DNSMessage
        var client: Client
        /// The time until which "no such name" is not passed on to the client.
        var deadline: ContinuousClock.Instant
    }

    /// The time from the creation of a container's veth pair until its name is published, on a slow machine.
    private static var maxStartTime: Duration { .seconds(5) }
    /// Docker waits 4 s for an answer, and the C libraries 5 s.
    private static var maxWait: Duration { .seconds(3) }
    private static var retryInterval: Duration { .milliseconds(50) }
    private static var maxHeld: Int { 64 }
    /// A query that dnsmasq has not answered is forgotten after this many later ones.
    private static var maxAsked: UInt16 { 1_024 }

    /// The queries that await dnsmasq's answer, by the ID under which dnsmasq got them. The IDs of different clients
    /// may be equal.
    private var asked: [UInt16: Query] = [:]
    private var lastID: UInt16 = 0
    private var held: [Query] = []
    private var startEnd: ContinuousClock.Instant?
    /// When the held queries are asked again. Nil if there are none.
    private(set) var nextRetry: ContinuousClock.Instant?

    mutating func containerStarts(at now: ContinuousClock.Instant) { startEnd = now + Self.maxStartTime }

    /// - Returns: the query for dnsmasq.
    mutating func add(_ message: DNSMessage, from client: Client, at now: ContinuousClock.Instant) -> DNSMessage {
        ask(Query(message: message, client: client, deadline: min(startEnd ?? now, now + Self.maxWait)))
    }

    /// Handles an answer of dnsmasq.
    /// - Returns: the answer for the client. Nil if the query is held or unknown.
    mutating func resolve(
        _ answer: DNSMessage, at now: ContinuousClock.Instant
    ) -> (answer: DNSMessage, client: Client)? {
        guard let query = asked.removeValue(forKey: answer.id) else { return nil }
        let mayWait = now < query.deadline && held.count < Self.maxHeld
        if answer.isNameError, mayWait, !query.message.isReverseLookup {
            held.append(query)
            nextRetry = nextRetry ?? now + Self.retryInterval
            return nil
        }
        var answer = answer
        answer.id = query.message.id
        answer.restoreSubdomain(query.message.subdomainLabels)
        answer.echoCookie(of: query.message)
        return (answer, query.client)
    }

    /// - Returns: the held queries for dnsmasq, if they are due.
    mutating func retry(at now: ContinuousClock.Instant) -> [DNSMessage] {
        guard let due = nextRetry, due <= now else { return [] }
        let queries = held
        held = []
        nextRetry = nil
        return queries.map { ask($0) }
    }

    private mutating func ask(_ query: Query) -> DNSMessage {
        lastID &+= 1
        asked[lastID &- Self.maxAsked] = nil
        asked[lastID] = query
        var message = query.message.forDnsmasq
        message.id = lastID
        return message
    }
}
