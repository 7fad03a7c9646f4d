extension JSONValue {
    package var string: String? { if case .string(let text) = self { text } else { nil } }
    package var elements: [JSONValue] { if case .array(let elements) = self { elements } else { [] } }
}
