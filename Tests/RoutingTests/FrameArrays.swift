import Addressing
import LeaseLedger

@testable import Routing

/// Packets and frames as arrays, because `#expect` takes no spans.
extension FrameRouter {
    mutating func route(packet: [UInt8], sentTo address: IPv4Address, at now: Instant) -> Action {
        route(packet: packet.span.bytes, sentTo: address, at: now)
    }

    mutating func route(frame: [UInt8], from source: Endpoint, at now: Instant) -> Action {
        route(frame: frame.span.bytes, from: source, at: now)
    }
}

extension FrameHeader {
    func frame(with packet: [UInt8]) -> [UInt8] {
        var frame: [UInt8] = []
        append(to: &frame)
        return frame + packet
    }
}
