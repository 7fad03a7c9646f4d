internal import Addressing

/// The options with which dockerd gives its containers addresses of this machine's lease, in the format of flannel's
/// dist/mk-docker-opts.sh.
package struct DockerOptions: Equatable {
    private let lease: LeaseVariables

    package init(lease: LeaseVariables) { self.lease = lease }

    /// - Parameters:
    ///   - individual: whether to write a variable for each option.
    ///   - combined: the name of the variable for all options together. Nil leaves it out.
    ///   - previous: the variable's present value. The options are appended to it.
    ///   - masquerading: whether to include --ip-masq.
    package func environment(individual: Bool, combined: String?, previous: String, masquerading: Bool) -> String {
        var options = [("DOCKER_OPT_BIP", "--bip=\(lease.gateway)/\(lease.subnet.prefixLength)")]
        if masquerading, let byFelt = lease.masquerading {
            options.append(("DOCKER_OPT_IPMASQ", "--ip-masq=\(!byFelt)"))
        }
        if let mtu = lease.mtu { options.append(("DOCKER_OPT_MTU", "--mtu=\(mtu)")) }
        if let subnet = lease.ipv6Subnet { options.append(("DOCKER_OPT_IPV6", "--ipv6 --fixed-cidr-v6=\(subnet)")) }
        var text = ""
        if individual {
            for (name, value) in options { text += "\(name)=\"\(value)\"\n" }
        }
        if let combined {
            text += "\(combined)=\"\(previous.isEmpty ? "" : previous + " ")\(options.map { " " + $0.1 }.joined())\"\n"
        }
        return text
    }
}
