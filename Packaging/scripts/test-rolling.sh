#!/bin/bash
# Upgrades a cluster from the last release, one machine at a time and under traffic, with only the changelog's steps.
# In most parts, one machine then goes back, and is upgraded again. Traffic may suffer only as announced, and
# nothing that was stored may be missing.
#
# Usage: test-rolling.sh PACKAGE FORMER_PACKAGE PART
#   PART  vxlan-private: created without a flag, with a banned machine and a container outside `felt`
#         vxlan-public:  the same on public addresses, where it switches to WireGuard. The kernel must have WireGuard
#         auto-nat:      a hub and three sites behind NAT, of which one needs a relay. The kernel must have WireGuard
#         managed:       has groups, allow rules and an open invitation
#         firewalld:     runs firewalld on each machine
# Needs what machines.sh needs, ping and python3.
# shellcheck disable=SC2016  # The machines expand these.
set -euo pipefail
new=$(readlink -f "$1") former=$(readlink -f "$2") part=$3
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"
# shellcheck source=Packaging/scripts/image-machines.sh
. "$(dirname "$0")/image-machines.sh"

# MARK: The machines

machines=(1 2 3)
# Machine 2's router is also its LAN device.
printer=192.168.60.254 printer_space=$name-sw

show_logs() {
    for machine in "${!leader[@]}"; do on "$machine" 'journalctl -u "felt*" -n 15; leasectl status'; done
}

# Unlike install_on, this fails if dpkg asks about a configuration file.
apt_install() { # machine, package, options
    cp "$2" "$work/$1/root/felt.deb"
    quietly on "$1" "apt install --yes ${*:3} /root/felt.deb </dev/null"
}

start_machines() { # [offline]
    for machine in "${machines[@]}"; do
        make_disk "$machine"
        boot "$machine" "$@"
        install_on "$machine" "$former"
    done
    step "the machines have the last release"
}

set_address() { # machine, the first three bytes of its network
    on "$1" "ip address add $2.$1/24 dev eth0; ip link set eth0 up; ip route add default via $2.254"
}

# Puts a machine into a LAN of its own, behind a router that admits only answers.
add_router() { # machine, [flag of masquerade]
    local router=$name-router$1
    ip netns add "$router"
    switch ip -batch - <<END
link add lan$1 up type bridge
link set p$1 master lan$1
link add inner$1 up master lan$1 type veth peer name lan netns $router
link add outer$1 up master switch type veth peer name wan netns $router
END
    ip -n "$router" -batch - <<END
address add 192.168.$1.254/24 dev lan
address add 203.0.113.$1/24 dev wan
link set lan up
link set wan up
END
    ip netns exec "$router" sysctl -qw net.ipv4.ip_forward=1
    ip netns exec "$router" nft --file - <<END
table ip nat {
    chain leaving { type nat hook postrouting priority 100; oifname wan masquerade ${2:-}; }
    chain arriving { type filter hook prerouting priority 0; iifname wan ct state new drop; }
}
END
    set_address "$1" "192.168.$1"
}

echo_server='busybox nc -ll -p 7 -e busybox cat'
# Each container's process, as its machine numbers it. nsenter is much faster than `docker exec` on the test kernel.
declare -A process
run() { # machine, container, options
    process[$2]=$(on "$1" "docker run --detach --name $2 ${*:3} busybox $echo_server >/dev/null
        docker inspect --format '{{.State.Pid}}' $2")
}
in_web() { on "$1" "nsenter --target ${process[web$1]} --net --mount /bin/busybox timeout 5 /bin/busybox $2"; }
address_of() { on "$1" "getent hosts $2.felt.internal" | awk '{ print $1 }'; } # machine that asks, name
next_of() { echo $(($1 % ${#machines[@]} + 1)); }
answers() { in_web "$1" "nc $2.felt.internal 7" <<<hello | grep -x hello; } # machine that connects, name

# Follows the last release's guide. Each machine gets the container webN. Machine 2 also gets a reservation, the
# device, and a container whose default route is on a second network.
create_cluster() { # flags of the first machine
    quietly on 1 "feltd up $*"
    token=$(on 1 'leasectl token')
    for machine in "${machines[@]:1}"; do quietly on "$machine" "feltd up --join $token"; done
    quietly on 2 "leasectl reserve self 10.244.77.0/24 --wait; leasectl device add printer $printer tcp/7,icmp"
    ip netns exec "$printer_space" "$image/bin/busybox" nc -ll -p 7 -e cat &
    background+=($!)
    for machine in "${machines[@]}"; do
        quietly on "$machine" 'systemctl start docker; tar -C /usr -c bin/busybox | docker import - busybox
            leasectl network docker; systemctl enable --now felt-network@docker'
        run "$machine" "web$machine" --network felt
    done
    quietly on 2 'docker network create app'
    run 2 both --network app
    on 2 'docker network connect felt both'
    on 2 "nsenter --target ${process[both]} --net ip route | grep -q '^default via 172'"
    step "they form a cluster, and run containers"
}

expect_names() {
    for machine in "${machines[@]}"; do until_true answers "$machine" "web$(next_of "$machine")"; done
    until_true answers 1 printer.shop2
}

# MARK: Traffic

# The process of each stream's TCP client.
declare -A client
# The seconds for which a stream may pause while a machine's package changes, by "STREAM MACHINE".
declare -A announced

# Echoes full-sized segments over one connection, and opens a further connection each time. Prints the time and whether
# that one has opened at the first attempt. Ends if the lasting connection breaks.
tcp_client='
import socket, sys, time
server, message = (sys.argv[1], 7), sys.argv[2].encode() * 200
def echo(connection):
    connection.settimeout(None)
    connection.sendall(message)
    assert connection.recv(len(message), socket.MSG_WAITALL) == message
lasting = socket.create_connection(server)
while True:
    echo(lasting)
    try:
        with socket.create_connection(server, timeout=0.9) as further:
            echo(further)
        print(time.time(), "opened", flush=True)
    except OSError:
        print(time.time(), "failed", flush=True)
    time.sleep(0.5)
'

# Starts the TCP client and ten pings a second in a container's network namespace.
start_stream() { # stream, machine, container, address
    local space=/proc/${leader[$2]}/root/proc/${process[$3]}/ns/net
    nsenter --net="$space" ping -D -n -i 0.1 "$4" >"$work/$1.ping" 2>&1 &
    background+=($!)
    nsenter --net="$space" python3 -Sc "$tcp_client" "$4" "Hello from $1. " >"$work/$1.tcp" &
    background+=($!)
    client[$1]=$!
}

# The streams form a ring, so each machine has a client and a server.
start_traffic() {
    local next
    expect_names
    for machine in "${machines[@]}"; do
        next=$(next_of "$machine")
        start_stream "$machine-to-$next" "$machine" "web$machine" "$(address_of "$machine" "web$next")"
    done
    start_stream device 1 web1 "$(address_of 1 printer.shop2)"
    start_stream two-networks 2 both "$(address_of 2 web3)"
    # The changelog announces that such containers can stall briefly.
    announced[two-networks 2]=2
    until_true on 1 'leasectl status --all'
    await_streams
    for machine in "${machines[@]}"; do stored "$machine" >"$work/stored$machine"; done
    for fact in 'list 10.244.77.0/24 static' 'events claimed' 'names web1.shop1' 'device printer'; do
        grep -q "^$fact" "$work/stored2" || fail "machine 2 does not show: $fact"
    done
    since=$EPOCHREALTIME
    step "$(on 1 'leasectl --version') runs on ${#machines[@]} machines, with ${#client[@]} streams"
}

flows_after() { # stream, time
    awk -F '[][ ]+' -v time="$2" '/bytes from/ && $2 > time { pinged = 1 } /opened/ && $1 > time { opened = 1 }
        END { exit !(pinged && opened) }' "$work/$1".{ping,tcp}
}
has_ended() { fails kill -0 "${client[$1]}" 2>/dev/null; } # stream
flows_or_has_ended() { has_ended "$1" || flows_after "$@"; }

await_streams() {
    local stream now=$EPOCHREALTIME
    for stream in "${!client[@]}"; do
        until_true flows_or_has_ended "$stream" "$now"
        fails has_ended "$stream" || fail "the lasting connection of $stream is lost"
    done
}

# Prints a stream's lost pings, failed connections and longest pause of TCP in milliseconds, since the last check.
measure() { # stream
    awk -F '[][ =]+' -v since="$since" '
        /bytes from/ { if ($2 > since) lost += $8 - sequence - 1; sequence = $8 }
        /opened|failed/ && $1 > since { failed += $2 == "failed"; if ($1 - previous > pause) pause = $1 - previous }
        /opened|failed/ { previous = $1 }
        END { printf "%d %d %d\n", lost, failed, pause * 1000 }' "$work/$1".{ping,tcp}
}

# Fails if a stream has lost more than is announced. The limit for TCP is that of reference/interruptions.md.
expect_traffic() { # machine that has changed, message
    local stream seconds lost failed pause losses='' longest=0 now
    await_streams
    now=$EPOCHREALTIME
    for stream in "${!client[@]}"; do
        seconds=${announced[$stream $1]:-0}
        read -r lost failed pause < <(measure "$stream")
        ((pause < longest)) || longest=$pause
        ((lost + failed == 0)) || losses+="; $stream lost $lost pings and $failed new connections"
        ((lost <= seconds * 10 && failed <= seconds * 2 && pause <= (10 + 2 * seconds) * 1000)) ||
            fail "$2: $stream lost $lost pings and $failed new connections, and paused for $pause ms"
    done
    since=$now
    step "$2: TCP paused for $longest ms at most${losses:-; no loss}"
}

# MARK: What is stored

# Prints some fields of each row of a leasectl command.
rows() { # machine, command, fields
    on "$1" "leasectl $2 -o jsonl" | python3 -Sc '
import json, sys
for value in map(json.loads, sys.stdin):
    for row in value.get("machines", [value]):
        print(sys.argv[1], *map(row.get, sys.argv[2:]))' "${@:2}"
}

# Prints one fact a line. Peers could restore lost leases, but neither events nor devices.
stored() { # machine
    {
        rows "$1" list node nodeID subnet
        rows "$1" list subnet class | grep static
        rows "$1" events kind node subnet
        rows "$1" names fullName address
        rows "$1" device name address target services state
        on "$1" 'leasectl db check >/dev/null; sha256sum /var/lib/felt/identity; cat /run/flannel/subnet.env
            leasectl key list -o name; docker network ls --quiet --filter name=felt'
        [ "$part" != managed ] || on "$1" 'leasectl access export | grep -v "^#"'
        [ "$part" != managed ] || rows "$1" access node state groups
    } | sort
}
has_everything() { stored "$1" >"$work/now" && fails grep . <(comm -23 "$work/stored$1" "$work/now"); } # machine

# MARK: The changelog's steps

# A fault may show only after a timeout, such as the two seconds for which rules outlast a watcher.
expect_whole() { # machine, message
    sleep 3
    until_true has_everything "$1"
    expect_names
    expect_traffic "$@"
}

upgrade() { # machines
    local target
    for target; do
        apt_install "$target" "$new"
        quietly on "$target" 'leasectl status'
        expect_whole "$target" "machine $target is upgraded"
    done
}

go_back() { # machine, [command that follows the downgrade]
    apt_install "$1" "$former" --allow-downgrades
    quietly on "$1" "${2:-}"
    until_true on "$1" 'leasectl status'
    expect_whole "$1" "machine $1 has gone back"
}

expect_healthy() {
    local version
    version=$(dpkg-deb --field "$new" Version)
    sleep 10
    for machine in "${machines[@]}"; do
        until_true has_everything "$machine"
        quietly on "$machine" 'leasectl status --all'
    done
    [ "$(rows 1 members version liveness | grep -cF "$version alive")" = ${#machines[@]} ] || fail "an old feltd runs"
    expect_traffic none "status --all passes"
}

# MARK: The parts

part_vxlan_private() {
    local banned now key
    start_machines
    create_cluster
    make_disk 4
    boot 4
    install_on 4 "$former"
    quietly on 4 "feltd up --join $token"
    banned=$(rows 4 members node nodeID | awk '$2 == "shop4" { print $3 }')
    until_true on 1 "leasectl node ban $banned"
    # The control: the changelog announces that this stream ends.
    run 3 outside
    until_true address_of 3 web1
    start_stream outside 3 outside "$(address_of 3 web1)"
    start_traffic
    upgrade 1 2
    unset 'client[outside]'
    upgrade 3
    now=$EPOCHREALTIME
    go_back 2
    upgrade 2
    fails flows_after outside "$now" || fail "the container outside felt still connects"
    step "the container outside felt is cut off, as announced"

    key=$(on 1 'leasectl key list -o name')
    quietly on 1 "leasectl node ban $banned"
    until_true on 3 "! leasectl key list -o name | grep $key"
    sed -i "/^$key\$/d" "$work"/stored?
    expect_traffic none "repeating the ban has rotated the key"
    expect_healthy
}

# Whether machine 2's link shows the containers' bytes. Those for the device are cleartext in any case.
is_readable() { capture sleep 2 && capture_shows 'Hello from ([0-9]-to-|two-networks)'; }

part_vxlan_public() {
    start_machines offline
    printer=203.0.113.254
    switch ip address add $printer/24 dev switch
    for machine in 1 2 3; do set_address $machine 203.0.113; done
    create_cluster
    start_traffic
    is_readable || fail "the capture does not work"
    upgrade 1 2
    # The changelog announces that masqueraded connections can end when their two machines switch.
    unset 'client[two-networks]'
    upgrade 3
    fails is_readable || fail "the machines still send cleartext"
    step "the switch no longer reads the containers' bytes"

    # The changelog announces that this step reconnects the containers. Their network gets another ID and MTU.
    for stream in 1-to-2 2-to-3; do announced[$stream 2]=10; done
    quietly on 2 'feltd up --backend wireguard'
    until_true on 2 'docker network inspect felt | grep "mtu.*1440"'
    sed -i '/^FLANNEL_MTU=/d; /^[0-9a-f]\{12\}$/d' "$work/stored2"
    expect_whole 2 "machine 2 names WireGuard"
    announced=()
    go_back 2
    fails is_readable || fail "the last release sends cleartext"
    upgrade 2
    expect_healthy
}

has_path() { on "$1" "leasectl list shop$2 -o jsonl" | grep "\"kind\":\"$3\""; } # machine, peer, kind
expect_paths() {
    until_true has_path 2 3 direct
    until_true has_path 3 4 relayed
}

part_auto_nat() {
    machines=(1 2 3 4)
    start_machines offline
    switch ip address add 203.0.113.254/24 dev switch
    set_address 1 203.0.113
    add_router 2
    add_router 3
    add_router 4 fully-random
    printer=192.168.2.254 printer_space=$name-router2
    create_cluster --backend auto
    expect_paths
    start_traffic
    # A relayed path pauses while any of its three daemons restarts, as guide/operating.md says.
    for machine in 1 3 4; do announced[3-to-4 $machine]=30; done
    upgrade 2 1 4 3
    expect_paths
    fails is_readable || fail "the machines send cleartext"
    expect_healthy
}

# The control is the same connection from machine 2, which has a rule.
expect_restricted() {
    until_true answers 2 private
    fails answers 3 private 2>/dev/null || fail "a container without a rule is open"
}

part_managed() {
    local invitation
    start_machines
    create_cluster
    run 1 private --network felt
    quietly on 1 'leasectl access enable --wait; leasectl access apply - --wait' <<'RULES'
group shops = shop2 shop3
group office = shop1
allow office shops any
allow shops web1.shop1 tcp/7,icmp
allow shop2 web3.shops tcp/7,icmp
allow shop2 private.shop1 tcp/7
RULES
    invitation=$(on 1 'leasectl invite --group office' 2>&1 | grep -om 1 'felt2-[A-Za-z0-9_-]*')
    start_traffic
    expect_restricted
    upgrade 2 1 3
    expect_restricted

    quietly on 1 'leasectl allow shop3 shop2 tcp/443 --wait'
    for machine in 1 2 3; do stored $machine >"$work/stored$machine"; done
    go_back 1
    expect_restricted
    quietly on 1 'leasectl allow shop3 shop2 tcp/8080 --wait; leasectl allow shop3 shop2 tcp/8080 --remove --wait'
    upgrade 1
    expect_restricted
    expect_healthy

    make_disk 4
    boot 4
    install_on 4 "$new"
    quietly on 4 "feltd up --join $invitation"
    until_true on 1 'leasectl access | grep "shop4.*office"'
    expect_traffic none "the last release's invitation admits a machine"
}

reaches_port() { in_web 1 "wget -qO- http://shop2.felt.internal:$1/hostname"; }
reload_firewalld() { quietly on "$1" 'firewall-cmd --reload'; }

part_firewalld() {
    start_machines
    for machine in 1 2 3; do on $machine 'systemctl start firewalld'; done
    create_cluster
    on 2 "systemd-run --quiet $echo_server; systemd-run --quiet busybox httpd -f -p 81 -h /etc"
    until_true reaches_port 81
    start_stream service 1 web1 "$(address_of 1 shop2)"
    start_traffic

    # The reference's command, and the same at runtime instead of a reload.
    quietly on 2 'rule="rule family=ipv4 source address=10.244.0.0/16 port port=7 protocol=tcp accept"
        firewall-cmd --permanent --add-rich-rule="$rule"; firewall-cmd --add-rich-rule="$rule"'
    upgrade 1 2 3
    fails reaches_port 81 2>/dev/null || fail "a port that nobody has opened is open"
    step "of the host's own ports, only the opened one answers, as announced"

    # A reload removes Felt's rules until feltd adds them again. The limit is that of reference/interruptions.md.
    for stream in 1-to-2 2-to-3 device two-networks service; do announced[$stream 2]=30; done
    reload_firewalld 2
    until_true on 2 'firewall-cmd --zone=via-felt --query-interface=flannel.1'
    expect_whole 2 "a reload has moved machine 2 to the new zone"
    quietly on 2 'systemctl stop feltd; firewall-cmd --permanent --delete-zone=via-felt'
    reload_firewalld 2
    go_back 2 'systemctl start feltd'
    until_true reaches_port 81
    announced=([two-networks 2]=2)
    upgrade 2
    expect_healthy
}

"part_${part//-/_}"
