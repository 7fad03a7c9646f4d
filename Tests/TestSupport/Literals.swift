package import Addressing
package import ControlAPI

/// Lets tests write the control socket's values as string literals. Wrong text stops the test.
package protocol TextLiteral: ExpressibleByStringInterpolation where StringLiteralType == String {}

extension TextLiteral where Self: TextCoded {
    package init(stringLiteral text: String) {
        guard let value = try? Self(decoding: text) else { preconditionFailure("\(text) is no \(Self.self)") }
        self = value
    }
}

extension TextLiteral where Self: OpenName {
    package init(stringLiteral text: String) { self.init(rawValue: text) }
}

extension IPv4Address: TextLiteral {}
extension AnyIPAddress: TextLiteral {}
extension IPv4Block: TextLiteral {}
extension AnyIPBlock: TextLiteral {}
extension Endpoint: TextLiteral {}
extension NodeIdentifier: TextLiteral {}
extension NodeState: TextLiteral {}
extension BackendName: TextLiteral {}
extension AccessInfo.Machine.State: TextLiteral {}
extension GuestChange.State: TextLiteral {}
extension NameInfo.Guest: TextLiteral {}
extension PathInfo.Side: TextLiteral {}
extension StatusInfo.Note.Subject: TextLiteral {}
