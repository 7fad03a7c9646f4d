/// A machine with a new disk, on which Docker runs and Felt's package is installed but not started.
///
/// A script stands in for systemctl, and runs the programs of Felt's units. `make test-deb` tests the units themselves.
final class InstalledMachine {
    let node: Node
    let docker: ContainerRuntime
    private let home: String
    private static let containerd = "/run/containerd/containerd.sock"
    private var tools: String { "\(node.folder)/tools" }

    /// - Parameter home: the folder in which commands run. It outlasts the disk.
    init(_ name: String, on node: Node, home: String) async throws {
        self.node = node
        self.home = home
        try node.namespace.set("net/ipv4/ip_forward", to: "0")
        docker = try await ContainerRuntime(.docker, on: node)
        try makeFolder(tools)
        try writeText(try systemctl(), to: "\(tools)/systemctl", mode: 0o755)
        try paste(
            """
            mkdir -p /run/systemd/system /etc/sysusers.d
            cp \(DocumentationPage.packageFolder)/Packaging/sysusers/felt.conf /etc/sysusers.d
            systemd-id128 new >/etc/machine-id
            echo FELTD_NAME=\(name) >/etc/default/feltd
            echo nameserver 192.168.50.254 >/etc/resolv.conf
            """)
        // dockerd gives a containerd of its own 15 seconds to start, which is too little on an emulated machine.
        try paste(
            """
            echo 'disabled_plugins = ["cri"]' >/run/containerd.toml
            setsid containerd --config /run/containerd.toml </dev/null >\(node.folder)/containerd.log 2>&1 &
            until [ -S \(Self.containerd) ]; do
                kill -0 $! || { cat \(node.folder)/containerd.log; exit 1; }
                sleep 0.2
            done
            """)
        try await docker.start(
            script: "exec dockerd --containerd \(Self.containerd) --exec-opt native.cgroupdriver=cgroupfs")
    }

    /// Runs commands in a root shell. The first one that fails ends it.
    @discardableResult func paste(_ commands: String) throws -> Command {
        let script = "PATH=\(tools):$PATH; cd \(home)\n\(commands)"
        let command = try docker.machine.run(["sh", "-euc", script], limit: .seconds(300))
        guard command.succeeded else { throw LabError(command.report) }
        return command
    }

    /// Ends all processes, and leaves the node without files and with a kernel as after a boot.
    func loseDisk() throws {
        try docker.machine.end()
        try node.namespace.shell(
            """
            while [ -n "$(ip netns pids \(node.namespace) | xargs -r ps -o comm= -p | grep -x feltd)" ]; do sleep 0.1; done
            nft flush ruleset
            for link in $(ip -o link show | cut -d: -f2 | cut -d@ -f1); do
                case $link in eth0 | lo) ;; *) ip link delete $link || true ;; esac
            done
            ip route flush proto 70
            mv \(node.folder) \(node.folder).dead
            mkdir \(node.folder)
            """)
    }

    /// A unit runs while its lock is held. Alerts do not wait their two minutes.
    private func systemctl() throws -> String {
        let service = try SystemdUnit("feltd.service")
        let variables = service["Environment"].joined(separator: " ")
        // The unit has the group of the control socket.
        let feltd = (service.confinement + ["--groups=felt", "feltd"]).joined(separator: " ")
        return """
            #!/bin/sh
            verb=$1 unit=
            for word; do case $word in --now) verb=start ;; -*) ;; *) unit=${word%.service} ;; esac; done
            file=/run/systemd/$unit
            [ "$1" != enable ] || : >"$file.enabled"
            launch() {
                flock -n "$file.lock" true || return 0
                setsid flock --no-fork "$file.lock" "$@" </dev/null >>\(node.logFile) 2>&1 &
                echo $! >"$file.pid"
            }
            alert() { set -a; . /etc/felt/alert.env; }
            case $verb:$unit in
            start:feltd) launch env \(variables) $(cat /etc/default/feltd) \(feltd); systemctl start felt-dns ;;
            start:felt-dns) launch sh -c 'until leasectl names serve; do sleep 2; done' ;;
            start:felt-alert-test) alert; leasectl alert --test ;;
            start:felt-alert) alert; launch leasectl alert --after 5s ;;
            start:felt-names@*) launch leasectl names watch "${unit#*@}" ;;
            start:felt-network@*) FELT_UNATTENDED=1 leasectl network "${unit#*@}" ;;
            stop:feltd) flock -n "$file.lock" true || { kill "$(cat "$file.pid")"; flock "$file.lock" true; } ;;
            is-active:docker) echo active; echo active ;;
            is-active:*) ! flock -n "$file.lock" true ;;
            is-enabled:*) [ -e "$file.enabled" ] && echo enabled || { echo disabled; exit 1; } ;;
            cat:feltd | enable:feltd | show:feltd | daemon-reload:*) ;;
            *) echo "the lab's systemctl cannot: $*" >&2; exit 1 ;;
            esac

            """
    }
}
