# shellcheck shell=bash disable=SC2154  # machines.sh sets the variables.
# What the tests of the image and of the README add to machines.sh. They define `show_logs`, which runs after a failure.

# The processes and mounts that end with the test.
background=() mounts=()
finish() {
    local status=$? index
    set +e
    [ $status = 0 ] || [ -z "${leader[1]:-}" ] || show_logs >&2
    [ ${#background[@]} = 0 ] || kill "${background[@]}" 2>/dev/null
    for machine in "${!starter[@]}"; do power_off "$machine"; done
    for ((index = ${#mounts[@]} - 1; index >= 0; index--)); do umount --lazy "${mounts[index]}"; done
    clean
}
trap finish EXIT

fail() { echo "$*" >&2 && exit 1; }
fails() { ! "$@"; }
quietly() { "$@" >"$work/output" 2>&1 || { cat "$work/output" >&2 && fail "failed: $*"; }; }
attach() { mount "$@" && mounts+=("${*: -1}"); }

# Prints a block of commands, or else a command that fails.
block() { # page, label
    sed -n "/<!-- run: $2 -->/,/^\`\`\`\$/p" "$1" | sed '1,2d; $d' | grep '' || echo "echo 'no block $2'; exit 1"
}

switch() { ip netns exec "$name-sw" "$@"; }

# Makes the switch the NAT router of machine 1, and puts machine 2 on the Internet. Both have booted offline.
connect_through_nat() {
    switch ip link set p2 nomaster
    switch ip address add 203.0.113.254/24 dev p2
    switch sysctl -qw net.ipv4.ip_forward=1
    switch nft --file - <<'RULES'
table ip nat {
    chain leaving { type nat hook postrouting priority 100; oifname p2 masquerade; }
    chain passing { type filter hook forward priority 0; iifname p2 ct state new drop; }
}
RULES
    connect 1
    on 2 'ip address add 203.0.113.2/24 dev eth0; ip link set eth0 up; ip route add default via 203.0.113.254'
}

# Runs a command until it succeeds, and writes all frames on machine 2's link meanwhile to $work/capture.
capture() {
    switch python3 -c '
import contextlib, socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
tap.setsockopt(socket.SOL_SOCKET, 33, 1 << 24)  # SO_RCVBUFFORCE
tap.bind(("p2", 3))  # ETH_P_ALL
sys.stdin.read()
with contextlib.suppress(BlockingIOError):
    while True:
        sys.stdout.buffer.write(tap.recv(1 << 16, socket.MSG_DONTWAIT))
' >"$work/capture" < <(until_true is_capturing && until_true "$@" && touch "$work/captured")
    rm "$work/captured"
    [ -s "$work/capture" ] || fail "the capture is empty"
}
is_capturing() { switch grep -E "^\S+ +\S+ +\S+ +0003 " /proc/net/packet; }
capture_shows() { grep -qaE "$1" "$work/capture"; } # regular expression

# Counts the packets for these addresses that a machine hands to its router, the switch, in cleartext.
count_cleartext() { # IPv4 address, [IPv6 address]
    switch sysctl -qew net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
    switch nft --file - <<RULES
table inet router {
    counter cleartext4 {}
    counter cleartext6 {}
    chain arriving {
        type filter hook prerouting priority -300
        ip daddr $1 meta pkttype host counter name cleartext4
        ${2:+ip6 daddr $2 meta pkttype host counter name cleartext6}
    }
}
RULES
}
# Prints the count since the last call.
cleartext() { switch nft reset counter inet router "cleartext$1" | awk '$1 == "packets" { print $2 }'; } # 4 or 6

# Makes the switch a machine's router for IPv6 too, until the machine's next boot.
connect_ipv6() { # machine
    switch ip address replace fd60::254/64 dev switch nodad
    on "$1" "ip address replace fd60::$1/64 dev eth0 nodad; ip route replace default via fd60::254"
}

# The disks are overlays, because the test kernel has no room for copies. A runtime's own overlays cannot lie on another.
make_disk() { # machine
    local disk=$disks/$1 runtime
    mkdir -p "$work/$1" "$disk"/{upper,work}
    attach -t overlay -o "lowerdir=$image,upperdir=$disk/upper,workdir=$disk/work" disk "$work/$1"
    for runtime in docker containerd containers; do
        mkdir -p "$disk/$runtime" "$work/$1/var/lib/$runtime"
        attach --bind "$disk/$runtime" "$work/$1/var/lib/$runtime"
    done
    echo "shop$1" >"$work/$1/etc/hostname"
    systemd-id128 new >"$work/$1/etc/machine-id"
    echo nameserver 192.168.60.254 >"$work/$1/etc/resolv.conf"
}

disks=$work/disks
mkdir "$disks"
[ "$(stat --file-system --format %T "$work")" != overlayfs ] || attach -t tmpfs -o size=90% disks "$disks"
