extension Facts {
    package subscript<Value>(dynamicMember path: WritableKeyPath<Daemon, Value>) -> Value {
        get { daemon[keyPath: path] }
        set { daemon[keyPath: path] = newValue }
    }

    package subscript<Value>(dynamicMember path: WritableKeyPath<Plan, Value>) -> Value {
        get { plan[keyPath: path] }
        set { plan[keyPath: path] = newValue }
    }

    package subscript<Value>(dynamicMember path: WritableKeyPath<Database, Value>) -> Value {
        get { database[keyPath: path] }
        set { database[keyPath: path] = newValue }
    }

    package subscript<Value>(dynamicMember path: WritableKeyPath<Kernel, Value>) -> Value {
        get { kernel[keyPath: path] }
        set { kernel[keyPath: path] = newValue }
    }

    package subscript<Value>(dynamicMember path: WritableKeyPath<Programs, Value>) -> Value {
        get { programs[keyPath: path] }
        set { programs[keyPath: path] = newValue }
    }

    package subscript<Value>(dynamicMember path: WritableKeyPath<Peers, Value>) -> Value {
        get { peers[keyPath: path] }
        set { peers[keyPath: path] = newValue }
    }

    package subscript<Value>(dynamicMember path: WritableKeyPath<Workloads, Value>) -> Value {
        get { workloads[keyPath: path] }
        set { workloads[keyPath: path] = newValue }
    }

    package subscript<Value>(dynamicMember path: WritableKeyPath<Firewall, Value>) -> Value {
        get { firewall[keyPath: path] }
        set { firewall[keyPath: path] = newValue }
    }
}
