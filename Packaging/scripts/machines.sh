# shellcheck shell=bash
# Debian machines under systemd on one switch, for the tests of the package. They end with the script that sources this.
# Uses this machine's own mirror, and keeps the Debian root in .build. Needs root, debootstrap and systemd-container.
# FELT_SUITE names a later Debian release than this machine's. Its root has no Ansible, and no cloud-init
# unless FELT_CLOUD_IMAGE=1 adds what a cloud image has.
work=$(mktemp -d)
# The Debian roots lack that folder.
unset TMPDIR
name=felt-up-$$
declare -A leader starter
began=$EPOCHREALTIME

clean() {
    for machine in "${!starter[@]}"; do power_off "$machine"; done
    for space in /run/netns/"$name"-*; do ip netns delete "${space##*/}" || true; done
    rm -rf --one-file-system "$work"
}
trap clean EXIT
trap 'exit 143' INT TERM

step() {
    local tenths=$(((${EPOCHREALTIME/./} - ${began/./}) / 100000))
    printf '%3d.%d s  %s\n' $((tenths / 10)) $((tenths % 10)) "$*"
}
# Runs a script as root of a machine.
on() {
    nsenter --target "${leader[$1]}" --all --root --wd \
        env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root TERM=dumb sh -euc "$2"
}
# Runs a script that must fail, and collects its errors. `set -e` would ignore a negated command.
refuses() {
    if on "$@" 2>>"$work/refused"; then echo "not refused: $2" >&2; exit 1; fi
}
until_true() {
    local deadline=$((SECONDS + 90))
    until "$@" >"$work/attempt" 2>&1; do
        if ((SECONDS > deadline)); then
            echo "still fails after 90 s: $*"
            cat "$work/attempt"
            for machine in "${!leader[@]}"; do on "$machine" 'journalctl -u "felt*" -n 30'; done
            exit 1
        fi >&2
        sleep 0.3
    done
}

# systemd needs the unified cgroup hierarchy, which the build machine may not have.
with_cgroups=(unshare --mount --propagation private sh -euc
    'umount -R /sys/fs/cgroup; mount -t cgroup2 cgroup2 /sys/fs/cgroup; exec "$@"' sh)

connect() {
    ip -n "$name-$1" address add "192.168.60.$1/24" dev eth0
    ip -n "$name-$1" link set eth0 up
    ip -n "$name-$1" route add default via 192.168.60.254
}

# Starts a machine that is no router. It keeps its disk from an earlier boot.
boot() { # machine, and `offline` if it has no network until `connect`
    local space=$name-$1
    if [ ! -d "$work/$1" ]; then
        cp -a "$image" "$work/$1"
        echo "shop$1" >"$work/$1/etc/hostname"
        systemd-id128 new >"$work/$1/etc/machine-id"
    fi
    ip netns add "$space"
    ip netns exec "$space" sysctl -qw net.ipv4.ip_forward=0
    ip -n "$name-sw" link add "p$1" type veth peer name eth0 address "02:00:00:00:00:0$1" netns "$space"
    ip -n "$name-sw" link set "p$1" master switch up
    ip -n "$space" link set lo up
    [ "${2:-}" = offline ] || connect "$1"
    local group=/sys/fs/cgroup/$space
    SYSTEMD_NSPAWN_API_VFS_WRITABLE=network "${with_cgroups[@]}" \
        sh -euc "mkdir -p $group; echo 0 >$group/cgroup.procs; exec \"\$@\"" sh \
        systemd-nspawn --quiet --register=no --keep-unit --boot --capability=all --system-call-filter='@keyring bpf' \
        --resolv-conf=off --directory "$work/$1" --machine "$space" --network-namespace-path "/run/netns/$space" \
        </dev/null >"$work/$1.log" 2>&1 &
    starter[$1]=$!
    until_true pgrep --exact --parent $! systemd
    leader[$1]=$(pgrep --exact --parent $! systemd)
    until_true on "$1" 'systemctl is-system-running | grep -E "running|degraded"'
}

power_off() {
    kill -KILL "${leader[$1]:-${starter[$1]}}" || true
    wait "${starter[$1]}" || true
    unset "leader[$1]" "starter[$1]"
    "${with_cgroups[@]}" find "/sys/fs/cgroup/$name-$1" -type d -delete || true
    ip -n "$name-sw" link delete "p$1"
    ip netns delete "$name-$1"
    [ ! -e "/run/netns/$name-pod$1" ] || ip netns delete "$name-pod$1"
}

pod_address() { on "$1" "sed -n 's|^FLANNEL_SUBNET=\(.*\)1/24|\12|p' /run/flannel/subnet.env"; }

# Gives a machine a pod, as a container runtime would.
add_pod() {
    local address pod=$name-pod$1
    address=$(pod_address "$1")
    ip netns add "$pod"
    ip -n "$name-$1" link add cni0 type bridge
    ip -n "$name-$1" address add "${address%2}1/24" dev cni0
    ip -n "$name-$1" link set cni0 up
    ip -n "$name-$1" link add pod type veth peer name eth0 netns "$pod"
    ip -n "$name-$1" link set pod master cni0 up
    ip -n "$pod" address add "$address/24" dev eth0
    ip -n "$pod" link set eth0 up
    ip -n "$pod" route add default via "${address%2}1"
}

install_on() { # machine, package
    cp "$2" "$work/$1/root/felt.deb"
    on "$1" 'dpkg -i --force-confold --force-downgrade /root/felt.deb >/root/log 2>&1 || { cat /root/log; false; }'
}

drop_in() { # machine, unit; the text is on standard input
    on "$1" "mkdir -p /etc/systemd/system/$2.d; cat >/etc/systemd/system/$2.d/test.conf; systemctl daemon-reload"
}

add_later_packages() { # root, options of apt-get
    apt-get install -y -qq --download-only --no-install-recommends -o Dir::State::status="$1/var/lib/dpkg/status" \
        -o Dir::Cache="$1/var/cache/apt" "${@:2}" "${later[@]}"
    printf '#!/bin/sh\nexit 101\n' | install -m 755 /dev/stdin "$1/usr/sbin/policy-rc.d"
    DEBIAN_FRONTEND=noninteractive unshare --mount --net chroot "$1" sh -c 'dpkg -i /var/cache/apt/archives/*.deb' \
        >"$work/log" 2>&1 || { tail "$work/log" >&2; exit 1; }
    rm -f "$1/usr/sbin/policy-rc.d" "$1"/var/cache/apt/archives/*.deb
    touch "$1/etc/cloud/cloud-init.disabled"
}

# Downloads with this machine's apt and the root's own sources.
add_cloud_packages() { # root
    local sources=(-o Dir::Etc::SourceList="$1/etc/apt/sources.list" -o Dir::Etc::SourceParts=-
        -o Dir::State::Lists="$1/var/lib/apt/lists" -o Dir::Cache="$1/var/cache/apt" -o APT::Sandbox::User=root)
    apt-get -qq "${sources[@]}" update
    add_later_packages "$1" "${sources[@]}"
    rm "$1/etc/cloud/cloud-init.disabled"
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$1/etc/resolv.conf"
    # The settings come from a local folder, so cloud-init looks for no metadata service.
    echo 'datasource_list: [NoCloud]' >"$1/etc/cloud/cloud.cfg.d/90-test.cfg"
}

# Runtimes and firewalls are installed, but start only if a test says so.
make_image() {
    local mirror root=$image.new
    echo "Making a Debian root"
    mirror=$(apt-cache policy libmnl0 | sed -n 's|^ *[0-9]* \(https*://[^ ]*\) .*|\1|p' | head -n 1)
    rm -rf --one-file-system "$root"
    mkdir -p "$root"
    unshare --mount debootstrap --variant=minbase --include="$packages" "$suite" "$root" "$mirror" >"$work/log" 2>&1 ||
        { tail "$work/log" >&2; exit 1; }
    rm -f "$root"/var/cache/apt/archives/*.deb
    [ -n "${FELT_SUITE:-}" ] || add_later_packages "$root"
    [ -z "${FELT_CLOUD_IMAGE:-}" ] || add_cloud_packages "$root"
    rm -f "$root"/etc/systemd/system/*.wants/{docker,containerd,podman,firewalld,apt,ssh}*
    [ -L "$root/etc/resolv.conf" ] || echo nameserver 127.0.0.1 >"$root/etc/resolv.conf"
    mv "$root" "$image"
}

packages=systemd,systemd-sysv,libpam-systemd,dbus,iproute2,nftables,iptables,procps,curl,busybox-static
packages+=,podman,netavark,docker.io,ufw,firewalld,polkitd,dnsmasq-base,rpm
# These depend on virtual packages, which debootstrap does not resolve.
later=(cloud-init ansible-core openssh-server openssh-client python3-apt xz-utils)
suite=${FELT_SUITE:-$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)}
# Since Debian 13, Docker's client is a package of its own.
[ "$suite" = bookworm ] || packages+=,docker-cli
if [ -n "${FELT_CLOUD_IMAGE:-}" ]; then
    packages=systemd,systemd-sysv,libpam-systemd,dbus,iproute2,nftables,procps,curl,busybox-static,dnsmasq-base,python3
    later=(systemd-resolved libnss-resolve libnss-myhostname dhcpcd-base netplan.io cloud-init iputils-ping
        docker.io docker-cli docker-compose)
fi
image=$(readlink -m "${BASH_SOURCE[0]}/../../../.build/$suite-$(sha256sum <<<"$packages ${later[*]}" | cut -c-8)")
[ -d "$image" ] || make_image
ip netns add "$name-sw"
ip -n "$name-sw" link add switch type bridge
ip -n "$name-sw" address add 192.168.60.254/24 dev switch
ip -n "$name-sw" link set switch up
