internal import ControlAPI
internal import Formats
internal import TestNeeds
internal import TestSupport
import Testing

extension Integration {
    /// The page in a real browser. The screenshots stay in .build/screenshots for people to check.
    @Suite(.serialized, .needs(.browser)) struct WebPageTests {
        @Test(arguments: [3, 200]) func `the page is drawn, light and dark, wide and on a phone`(size: Int) async throws
        {
            var cluster = FakeCluster(size: size)
            cluster.isManaged = true
            cluster.blocked = [[1, 2]]
            let web = try await WebServer(showing: cluster)
            // One trace without a problem, and one with a problem.
            let trace = "/trace?address=\(size == 3 ? "10.244.98.5" : "10.244.170.5")"
            for (name, page, width, height) in [
                ("wide-light", "/", 1_280, 1_500), ("wide-dark", "/", 1_280, 1_500), ("phone-light", "/", 390, 2_600),
                ("phone-dark", "/", 390, 2_600), ("trace-wide-light", trace, 1_280, 1_600),
                ("trace-phone-dark", trace, 390, 2_800),
            ] {
                let picture = try web.screenshot("\(size)-\(name)", width: width, height: height, page: page)
                #expect(picture.width == width && picture.height == height)
                // A blank page of this size takes a few kilobytes.
                #expect(picture.bytes > 40_000, "\(size)-\(name): \(picture.bytes) bytes")
            }
        }

        @Test func `in a browser the page updates itself, obeys its content policy, and shows new events`() async throws
        {
            let web = try await WebServer(showing: FakeCluster(size: 200))
            let browser = try Browser(web)
            try await browser.waitUntil("document.querySelector('.live.on') !== null")
            #expect(try browser.value("document.querySelectorAll('#nodes tbody tr').length") == .number(200))
            #expect(try browser.value("document.querySelectorAll('#map .link').length") == .number(199))
            #expect(try browser.value("document.querySelectorAll('#pool .cell').length") == .number(199))
            try await waitUntil("felt-web follows", web.feltd.hasWatchers) { $0 }
            web.feltd.push(#""result":{"kind":"lost","message":"<i id=x>news"}"#)
            try await browser.waitUntil("document.querySelector('#events .text')?.textContent === '<i id=x>news'")
            web.feltd.become(.answers(FakeCluster(size: 3).answers))
            try await browser.waitUntil("document.querySelectorAll('#nodes tbody tr').length === 3")
            web.feltd.stop()
            try await browser.waitUntil("document.querySelector('.banner')?.textContent.includes('feltd') === true")
            #expect(try browser.value("document.querySelector('#map').className") == .string("old"))
            #expect(browser.complaints == [])
        }

        @Test(arguments: [5, 200], [(1_280, 720), (390, 800)])
        func `the first screen has the verdict, the fault with its fix, and a broken machine`(
            size: Int, screen: (width: Int, height: Int)
        ) async throws {
            var cluster = FakeCluster(size: size)
            cluster.isHealthy = true
            cluster.isManaged = true
            cluster.blocked = [[size - 2, size - 1]]
            let web = try await WebServer(showing: cluster)
            let browser = try Browser(web)
            try browser.resize(width: screen.width, height: screen.height)
            try await browser.waitUntil(
                "document.querySelector('.verdict h2')?.textContent === '1 fault affects 2 of \(size) machines'")
            for part in [".verdict", ".cure code", "#nodes tr.broken"] {
                try await browser.waitUntil(
                    "document.querySelector('\(part)').getBoundingClientRect().bottom < \(screen.height)")
            }
            #expect(try browser.value("document.documentElement.scrollWidth <= \(screen.width)") == .bool(true))
        }

        /// Every section has something to show, and every name has 63 characters and no place for a line break.
        private static var crowdedCluster: FakeCluster {
            let longest: @Sendable (String) -> String = { $0 + String(repeating: "w", count: 63 - $0.count) }
            var cluster = FakeCluster(size: 12) { longest("shop\($0 + 1)") }
            cluster.isManaged = true
            cluster.hasIPv6 = true
            cluster.blocked = [[1, 2]]
            cluster.relayed = [[0, 4]]
            cluster.group = longest("shops")
            cluster.release = "0.5.1~git20270104.0359.3a6b6ca"
            cluster.containers = [longest("web"), "db"]
            var printer = DeviceInfo(
                name: longest("printer"), address: "10.244.1.250", target: "192.168.100.150",
                interface: "enx00e04c680001")
            printer.services = ["tcp/9100", "tcp/631", "udp/161", "icmp"]
            var guests = GuestsInfo()
            guests.devices = [printer]
            guests.clients = [ClientInfo(name: longest("laptop"), address: "10.244.1.251", publicKey: "")]
            guests.problem = "\(longest("printer")) does not answer"
            cluster.guests = guests
            return cluster
        }

        @Test func `with every section filled and the longest names, nothing is wider than the screen`() async throws {
            let web = try await WebServer(showing: Self.crowdedCluster)
            let page = "/trace?address=10.244.98.5"
            let browser = try Browser(web, page)
            try await waitUntil("felt-web follows", web.feltd.hasWatchers) { $0 }
            web.feltd.push(#""result":{"kind":"lost","message":"\#(String(repeating: "w", count: 63)) is lost"}"#)
            let parts = ["#faults li", "td.problems", "#access li", "#own td", "#events li", "#names td", "#trace li"]
            for part in parts { try await browser.waitUntil("document.querySelector('\(part)') !== null") }
            // The elements that reach beyond the screen, or that the reader would have to scroll sideways.
            let tooWide = """
                [...document.querySelectorAll('html, body *')]
                    .filter((part) => part.getBoundingClientRect().right > innerWidth
                        || part.matches('html, div, section') && part.scrollWidth > part.clientWidth)
                    .slice(0, 8).map((part) => part.outerHTML.slice(0, 60))
                """
            for width in [320, 375, 768, 901, 1_241, 1_280] {
                try browser.resize(width: width, height: 800)
                let found = try browser.value(tooWide).line
                #expect(found == "[]", "at \(width) pixels")
            }
            #expect(try web.screenshot("longest-phone", width: 375, height: 6_000, page: page).bytes > 40_000)
            #expect(try web.screenshot("longest-wide", width: 1_280, height: 3_200, page: page).bytes > 40_000)
        }

        @Test func `selecting a node, the filter and the trace box work`() async throws {
            let web = try await WebServer(showing: FakeCluster(size: 30))
            let browser = try Browser(web)
            try await browser.waitUntil("document.querySelector('.live.on') !== null")
            let point =
                "document.querySelectorAll('#nodes tbody tr')[4].dispatchEvent(new Event('mouseover',{bubbles:true}))"
            _ = try browser.value(point)
            // The node's row, its mark and link on the map, and its subnet.
            #expect(try browser.value("document.querySelectorAll('.chosen').length") == .number(4))
            let type =
                "(() => { const box = document.getElementById('filter'); box.value = 'shop2 slow'; "
                + "box.dispatchEvent(new Event('input')) })()"
            _ = try browser.value(type)
            let seen = "[...document.querySelectorAll('#nodes tbody tr')].filter((row) => !row.hidden).length"
            #expect(try browser.value(seen) == .number(1))
            let selection = "getComputedStyle(document.querySelector('#nodes .domain .copy')).userSelect"
            #expect(try browser.value(selection) == .string("all"))
            for (address, place, words) in [
                ("10.244.98.5", "#trace", "belongs to shop2"), ("<b>", "#trace", "is not an address"),
                ("10.244.98.5", "#trace .steps", "10.244.98.0 lladdr 62:77:9a:41:db:01 PERMANENT"),
                ("10.244.37.5", "#trace .steps", "installs no route to shop4: its backend is host-gw"),
            ] {
                let ask =
                    "(() => { const form = document.querySelector('form[action=trace]'); form.elements.address.value = '\(address)'; "
                    + "form.requestSubmit() })()"
                _ = try browser.value(ask)
                try await browser.waitUntil("document.querySelector('\(place)')?.textContent.includes('\(words)')")
            }
            // An invalid address is answered with status 400, which the browser logs.
            #expect(browser.complaints.count <= 1)
        }

        @Test func `the page lists and searches containers' names, and follows their changes`() async throws {
            var cluster = FakeCluster(size: 30)
            cluster.containers = (0..<1_000).map { "till\($0)" } + ["web"]
            let web = try await WebServer(showing: cluster)
            let browser = try Browser(web)
            let rows = "document.querySelectorAll('#names tbody tr')"
            try await browser.waitUntil("document.querySelector('.live.on') !== null && \(rows).length === 200")
            _ = try browser.value(
                "{ const box = document.getElementById('search'); box.value = 'WEB shop'; box.dispatchEvent(new Event('input')) }"
            )
            try await browser.waitUntil(
                "\(rows).length === 1 && \(rows)[0].cells[0].textContent === 'web.shop11.felt.internal'")
            cluster.containers.append("web<img src=x>")
            web.feltd.become(.answers(cluster.answers))
            try await browser.waitUntil("\(rows).length === 2 && document.images.length === 0")
            #expect(browser.complaints == [])

            let plain = try web.get("/names?search=till999").body
            #expect(plain.contains("till999.shop10.felt.internal") && !plain.contains("till998"))
            #expect(try !web.get("/names?search=%22%3E%3Cimg").body.contains("<img"))
            #expect(try web.get("/api/names?search=till999").body.contains("till999.shop10.felt.internal"))
            #expect(try web.get("/metrics").body.contains("\nfelt_names 1002\n"))
        }

        @Test func `without JavaScript the table is complete, and the trace box works`() async throws {
            let web = try await WebServer(showing: FakeCluster(size: 3))
            let browser = try Browser(web, "/trace?address=10.244.98.5", javaScript: false)
            try await browser.waitUntil("document.querySelectorAll('#nodes tbody tr').length === 3")
            #expect(try browser.value("document.getElementById('live').hidden") == .bool(true))
            #expect(try browser.value("document.getElementById('filter').hidden") == .bool(true))
            try await browser.waitUntil("document.getElementById('trace').textContent.includes('belongs to shop2')")
            #expect(try browser.value("document.querySelectorAll('#trace .steps li').length") == .number(4))
            #expect(browser.complaints == [])
        }

        @Test func `a node's name is shown as text, whatever it contains`() async throws {
            let hostile = "<img src=x onerror=\"document.title='had'\"><script>document.title='had'</script>"
            let web = try await WebServer(showing: FakeCluster(size: 30, name: { $0 == 0 ? "shop1" : hostile }))
            let browser = try Browser(web)
            try await browser.waitUntil("document.querySelector('.live.on') !== null")
            #expect(try browser.value("document.title") == .string("shop1 · Felt"))
            #expect(try browser.value("document.images.length + document.scripts.length") == .number(1))
            #expect(browser.complaints == [])
        }
    }
}
