internal import Formats

extension String {
    private static let entities: [Unicode.Scalar: String] = [
        "&": "&amp;", "<": "&lt;", ">": "&gt;", "\"": "&quot;", "'": "&#39;",
    ]

    /// Escapes the text for an element or a quoted attribute.
    var html: String { shown.escaped(Self.entities) }

    /// Shortens the text to `length` characters. An ellipsis replaces its end.
    func cut(_ length: Int) -> String { count > length ? prefix(max(length - 1, 0)) + "…" : self }
}

/// A round trip with two or three digits.
func milliseconds(_ value: Double) -> String { value.decimal(value < 1 ? 2 : value < 10 ? 1 : 0) + " ms" }

/// An age in its largest unit.
func age(_ seconds: Double) -> String {
    func whole(_ unit: Double) -> String { (seconds / unit).rounded(.down).decimal(0) }
    guard seconds.isFinite else { return "–" }
    return switch seconds {
    case ..<1: "now"
    case ..<120: "\(whole(1)) s"
    case ..<7_200: "\(whole(60)) min"
    case ..<172_800: "\(whole(3_600)) h"
    default: "\(whole(86_400)) d"
    }
}

/// A paragraph below a picture or table.
func note(_ html: String) -> String { "<p class=\"note\">\(html)</p>" }

/// A remark in a line of text.
func aside(_ text: String) -> String { " <small>\(text.html)</small>" }

/// The attribute for a text that appears on hover.
func tooltip(_ text: String?) -> String { text.map { " title=\"\($0.cut(300).html)\"" } ?? "" }

/// A name or an address that one click selects as a whole.
func copyable(_ text: String) -> String { "<span class=\"copy\">\(text.html)</span>" }

/// The number of a version without its build: 0.6.0 for 0.6.0~git20270105.2302.a3caf28.
func shortVersion(_ version: String) -> String { String(version.prefix { $0 != "~" }).cut(16) }

/// The head of a table.
func headings(_ titles: [String]) -> String {
    "<thead><tr>\(titles.map { "<th scope=\"col\">\($0)</th>" }.joined())</tr></thead>"
}

/// Such as "1 machine" or "2 machines".
func counted(_ count: Int, _ noun: String) -> String { "\(count) \(noun)\(count == 1 ? "" : "s")" }

/// The text with a full stop.
func sentence(_ text: String) -> String { text.hasSuffix(".") ? text : text + "." }
