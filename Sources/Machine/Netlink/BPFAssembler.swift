internal import CNetlink

/// Writes a program in classic BPF (linux/filter.h).
struct BPFAssembler {
    private let dropped: UInt32
    private(set) var instructions: [sock_filter] = []

    /// - Parameter dropped: the result that drops a packet.
    init(dropped: UInt32 = 0) { self.dropped = dropped }

    mutating func append(_ other: BPFAssembler) { instructions += other.instructions }

    mutating func emit(_ code: Int32, _ operand: UInt32 = 0, true yes: UInt8 = 0, false no: UInt8 = 0) {
        instructions.append(sock_filter(code: UInt16(code), jt: yes, jf: no, k: operand))
    }

    mutating func load(word offset: UInt32) { emit(BPF_LD | BPF_W | BPF_ABS, offset) }
    mutating func load(half offset: UInt32) { emit(BPF_LD | BPF_H | BPF_ABS, offset) }
    mutating func load(byte offset: UInt32) { emit(BPF_LD | BPF_B | BPF_ABS, offset) }
    mutating func mask(_ bits: UInt32) { emit(BPF_ALU | BPF_AND | BPF_K, bits) }
    mutating func accept() { emit(BPF_RET | BPF_K, .max) }
    mutating func drop() { emit(BPF_RET | BPF_K, dropped) }

    mutating func accept(ifEqual value: UInt32) {
        emit(BPF_JMP | BPF_JEQ | BPF_K, value, false: 1)
        accept()
    }

    mutating func drop(ifEqual value: UInt32) {
        emit(BPF_JMP | BPF_JEQ | BPF_K, value, false: 1)
        drop()
    }
}
