#!/bin/bash
# Two new Debian machines under systemd, from `dpkg -i` to pods that ping each other: test-up.sh PACKAGE [FORMER PACKAGE].
# Then the unit felt-network@podman must keep podman's network in the machine's subnet. With a former package, it is
# installed first, then the new one and the former one again, while the pods ping each other.
# Uses this machine's own mirror. Needs root, debootstrap and systemd-container.
set -euo pipefail
new=$(readlink -f "$1") former=${2:+$(readlink -f "$2")}
work=$(mktemp -d)
name=felt-up-$$
declare -A leader
starters=()
began=$EPOCHREALTIME

clean() {
    for pid in "${starters[@]}"; do kill -KILL "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    for space in sw 1 2 pod1 pod2; do ip netns delete "$name-$space" 2>/dev/null || true; done
    # A container that has just been killed may still write.
    rm -rf --one-file-system "$work" 2>/dev/null || { sleep 1 && rm -rf --one-file-system "$work"; }
}
trap clean EXIT
trap 'exit 143' INT TERM

step() {
    local tenths=$(((${EPOCHREALTIME/./} - ${began/./}) / 100000))
    printf '%3d.%d s  %s\n' $((tenths / 10)) $((tenths % 10)) "$*"
}
# Runs a script that must fail, and collects its errors. `set -e` would ignore a negated command.
refuses() {
    if on "$@" 2>>"$work/refused"; then echo "not refused: $2" >&2; exit 1; fi
}
# Runs a script as root of a machine.
on() {
    nsenter --target "${leader[$1]}" --all --root --wd env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root TERM=dumb sh -euc "$2"
}
until_true() {
    for _ in $(seq 200); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
    echo "waited 20 s in vain for: $*" >&2
    cat "$work"/[12]/root/why >&2 || true
    exit 1
}

# systemd needs the unified cgroup hierarchy, which the build machine may not have.
boot() {
    local space=$name-$1
    cp -a "$work/root" "$work/$1"
    echo "shop$1" >"$work/$1/etc/hostname"
    : >"$work/$1/etc/machine-id"
    ip netns add "$space"
    ip -n "$space" link set lo up
    ip -n "$name-sw" link add "p$1" type veth peer name eth0 netns "$space"
    ip -n "$name-sw" link set "p$1" master switch up
    ip -n "$space" address add "192.168.60.$1/24" dev eth0
    ip -n "$space" link set eth0 up
    ip -n "$space" route add default via 192.168.60.254
    # /proc/sys is read-only in the machine.
    ip netns exec "$space" sysctl -qw net.ipv4.ip_forward=1
    unshare --mount --propagation private sh -euc '
        umount -R /sys/fs/cgroup
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        mkdir -p "/sys/fs/cgroup/$2"
        echo $$ >"/sys/fs/cgroup/$2/cgroup.procs"
        exec systemd-nspawn --quiet --register=no --keep-unit --boot --capability=all --directory "$1" \
            --network-namespace-path "/run/netns/$2"' sh "$work/$1" "$space" </dev/null >"$work/$1.log" 2>&1 &
    starters+=($!)
    until_true pgrep --exact --parent $! systemd
    leader[$1]=$(pgrep --exact --parent $! systemd)
    until_true on "$1" 'systemctl is-system-running | grep -Eq "running|degraded"'
}

# Gives a machine a pod, as a container runtime would.
add_pod() {
    local subnet pod=$name-pod$1
    subnet=$(on "$1" '. /run/flannel/subnet.env; echo "${FLANNEL_SUBNET%.*}"')
    ip netns add "$pod"
    ip -n "$name-$1" link add cni0 type bridge
    ip -n "$name-$1" address add "$subnet.1/24" dev cni0
    ip -n "$name-$1" link set cni0 up
    ip -n "$name-$1" link add pod type veth peer name eth0 netns "$pod"
    ip -n "$name-$1" link set pod master cni0 up
    ip -n "$pod" address add "$subnet.2/24" dev eth0
    ip -n "$pod" link set eth0 up
    ip -n "$pod" route add default via "$subnet.1"
    address=$subnet.2
}

install_on() { # machine, package
    cp "$2" "$work/$1/root/felt.deb"
    on "$1" 'dpkg -i --force-confold --force-downgrade /root/felt.deb 2>&1 | grep ^felt: || true'
}

echo "Making a Debian root"
mirror=$(apt-cache policy libmnl0 | sed -n 's|^ *[0-9]* \(https*://[^ ]*\) .*|\1|p' | head -n 1)
debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,iproute2,nftables,procps,podman,netavark \
    "$(. /etc/os-release && echo "$VERSION_CODENAME")" "$work/root" "$mirror" >"$work/log" 2>&1 || { tail "$work/log" >&2; exit 1; }
ip netns add "$name-sw"
ip -n "$name-sw" link add switch type bridge
ip -n "$name-sw" link set switch up
boot 1
boot 2

began=$EPOCHREALTIME
step "shop1: dpkg -i"
install_on 1 "${former:-$new}"
install_on 2 "${former:-$new}"
if [ -z "$former" ]; then
    for wrong in '--insecure up' 'up --config /root/feltd.json' 'up --name=-x'; do
        refuses 1 "feltd $wrong"
    done
    refuses 1 'FELTD_NAME=x feltd up'
    on 1 'echo FELTD_NAME=x >/root/default; cat /etc/default/feltd >>/root/default; cp /root/default /etc/default/feltd'
    refuses 1 'feltd up --name y'
    on 1 'sed -i 1d /etc/default/feltd'
    [ "$(grep -c ^feltd: "$work/refused")" = 5 ] || { cat "$work/refused" >&2; exit 1; }
    step "shop1 refuses what its service would ignore"
    refuses 1 'feltd up --iface eth9'
    grep -q eth9 "$work/refused" || { cat "$work/refused" >&2; exit 1; }
    on 1 '! systemctl is-enabled --quiet feltd'
    [ "$(on 1 'systemctl show --property ActiveState --value feltd')" = inactive ]
    step "shop1 refuses an interface that it does not have"
    step "shop1: feltd up"
    on 1 'feltd up' | tee "$work/up"
    join=$(sed -n 's/^ *\(echo .*\) sudo feltd up/\1 feltd up/p' "$work/up")
    step "shop2 refuses another backend, and starts no cluster of its own"
    refusal=$(on 2 "$join --backend host-gw 2>&1 || true")
    [[ $refusal == *contradict* && $refusal != *"in use again"* ]] || { echo "$refusal" >&2; exit 1; }
    on 2 '! systemctl is-active --quiet feltd && ! systemctl is-enabled --quiet feltd'
    step "shop2: echo felt1-… | feltd up --join -"
    on 2 "$join"
else
    on 1 'systemctl enable --now --quiet feltd'
    echo "FELTD_JOIN=$(on 1 'leasectl token')" >>"$work/2/etc/default/feltd"
    on 2 'systemctl enable --now --quiet feltd'
fi
add_pod 1
add_pod 2
until_true ip netns exec "$name-pod1" ping -c 1 -W 1 "$address"
step "the pod on shop1 reaches the one on shop2"
on 2 'leasectl list'
if [ -z "$former" ]; then
    refusal=$(on 2 'feltd up --backend host-gw 2>&1 || true')
    [[ $refusal == *contradict*"the former settings are in use again" ]] || { echo "$refusal" >&2; exit 1; }
    until_true on 2 'leasectl status'
    step "shop2 refuses another backend, and goes on"
    fits='. /run/flannel/subnet.env; podman network inspect felt | grep -F "\"subnet\": \"${FLANNEL_SUBNET%.*}.0/24\""'
    ip -n "$name-1" link delete cni0
    on 1 'systemctl enable --now --quiet felt-network@podman'
    until_true on 1 "$fits"
    on 1 'leasectl move --force --wait'
    until_true on 1 "$fits"
    step "podman's network on shop1 has followed a change of the subnet"
    exit
fi

ip netns exec "$name-pod1" ping -i 0.05 "$address" >"$work/pings" &
pinger=$!
for package in "$new" "$former"; do
    for machine in 1 2; do
        # The way back, as CHANGELOG.md describes it.
        [ "$package" = "$new" ] || on $machine 'systemctl stop feltd; cd /var/lib/felt; rm -f felt.db-wal felt.db-shm
            for file in felt.db identity; do mv $file.former $file; done'
        install_on $machine "$package"
        on $machine 'systemctl start --no-block feltd'
        until_true on $machine 'systemctl is-active feltd || { journalctl -u feltd -o cat -n 20 >/root/why; false; }'
        step "shop$machine: $(on $machine 'leasectl version | head -n 1')"
    done
    sleep 5
    on 2 'leasectl list'
done
kill -INT $pinger
wait $pinger || true
tail -n 2 "$work/pings"
grep -q ' 0% packet loss' "$work/pings"
