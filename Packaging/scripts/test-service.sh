#!/bin/bash
# What feltd can and cannot do in its unit's sandbox, and the order of the units at boot: test-service.sh PACKAGE.
set -euo pipefail
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

reaches() { ip netns exec "$name-$1" ping -c 1 -W 1 "$(pod_address 1)"; }
expect_connected() {
    until_true reaches pod2
    until_true on 1 'leasectl status'
    ip -n "$name-sw" route replace 10.244.0.0/16 via 192.168.60.1
    if reaches sw >/dev/null; then echo "a neighbour reaches the pod" >&2; exit 1; fi
    step "$*"
}
reboot() {
    power_off 1
    boot 1
    add_pod 1
}

for machine in 1 2; do
    boot $machine
    install_on $machine "$1"
done
on 1 'mkdir /etc/felt/hooks.d; install /dev/stdin /etc/felt/hooks.d/sockets' <<'HOOK'
#!/bin/sh
# As feltd does once it has two tunnels.
echo 2 >/proc/sys/net/ipv4/conf/flannel.1/rp_filter
{
    curl --silent --max-time 5 --unix-socket /run/docker.sock http://localhost/_ping >&2 && echo docker
    systemctl is-active feltd >&2 && echo systemd
    echo end
} 2>/dev/null | xargs >>/run/felt/sockets
HOOK
on 1 'feltd up --backend vxlan --hooks /etc/felt/hooks.d' | on 2 'feltd up --join - >/dev/null'
add_pod 1
add_pod 2
on 1 'cd /proc/sys/net; grep -qx 0 ipv4/ip_forward; grep -qx 0 ipv6/conf/flannel.1/accept_ra'
expect_connected "the service sets up its device and forwards for pods, but is no router"

expect_sockets() {
    on 1 'systemctl restart feltd docker; rm -f /run/felt/sockets'
    on 2 'systemctl restart feltd'
    until_true on 1 "grep -x '$1' /run/felt/sockets"
}
on 1 'echo 0 >/proc/sys/net/ipv4/conf/flannel.1/rp_filter'
expect_sockets 'docker systemd end'
on 1 'grep -qx 2 /proc/sys/net/ipv4/conf/flannel.1/rp_filter'
on 1 'cat /usr/share/doc/felt/examples/hide-sockets.conf' | drop_in 1 feltd.service
expect_sockets end
expect_connected "hide-sockets.conf hides Docker and systemd, and feltd still passes Docker's rules"
drop_in 1 feltd.service </dev/null

# As on a large arm64 machine. Without /lib64, amd64's programs start only through their loader.
loader=$(on 1 'readlink -f /lib64/ld-linux-x86-64.so.2 || true')
on 1 'echo 0-63 >/run/processors'
for unit in feltd felt-dns felt-web; do
    printf '[Service]\nBindReadOnlyPaths=/run/processors:/sys/devices/system/cpu/online\n' | drop_in 1 $unit.service
done
on 1 'systemctl restart feltd felt-dns felt-web'
until_true on 1 'curl -f localhost:8474/readyz && pgrep --exact dnsmasq'
# TasksMax has no effect where the build machine keeps the pids controller to itself.
for unit in feltd felt-dns felt-web; do
    threads=$(on 1 "wc -l </sys/fs/cgroup/system.slice/$unit.service/cgroup.threads")
    ((threads < 32)) || { echo "$unit has $threads threads" >&2; exit 1; }
done
if [ -n "$loader" ]; then
    printf '[Service]\nType=exec\nExecStart=\nExecStart=%s /usr/bin/felt-web\n' "$loader" | drop_in 1 felt-web.service
    on 1 "mv /usr/lib64 /usr/away; trap '$loader /usr/bin/mv /usr/away /usr/lib64' EXIT
        $loader /usr/bin/systemctl restart felt-web"
    until_true on 1 'curl -f localhost:8474/readyz'
fi
for unit in feltd felt-dns felt-web; do drop_in 1 $unit.service </dev/null; done
step "the units start with 64 processors, and without /lib64"

# The present table stands in for that of --require-encryption, which needs a kernel with WireGuard.
on 1 'systemctl stop feltd; nft list table ip felt >/var/lib/felt/boot.nft'
on 1 'systemctl enable --quiet nftables docker podman-restart'
printf '[Service]\nExecStartPre=sleep 3\n' | drop_in 1 nftables.service
printf '[Unit]\nAfter=docker.service podman-restart.service\n' | drop_in 1 feltd.service
for unit in docker podman-restart; do
    printf '[Service]\nExecStartPre=-sh -c "nft list tables >/run/before-%%N"\n' | drop_in 1 $unit.service
done
reboot
for unit in docker podman-restart; do until_true on 1 "grep -x 'table ip felt' /run/before-$unit"; done
on 1 'iptables --list-rules FORWARD | grep -qx -- "-P FORWARD DROP"'
expect_connected "at boot the saved rules come after nftables.service and before the runtimes"
drop_in 1 feltd.service </dev/null

on 1 'systemctl disable --quiet nftables podman-restart; systemctl enable --quiet firewalld'
reboot
until_true on 1 'firewall-cmd --permanent --zone=via-felt --get-target | grep -qx ACCEPT'
expect_connected "the service configures firewalld without a reload"
reboot
until_true on 1 'firewall-cmd --zone=via-felt --query-interface=flannel.1'
expect_connected "after a boot the service uses its own zone"

on 1 'systemctl disable --quiet firewalld; sed -i s/ENABLED=no/ENABLED=yes/ /etc/ufw/ufw.conf'
for variant in nft legacy; do
    for program in iptables ip6tables; do on 1 "update-alternatives --quiet --set $program /usr/sbin/$program-$variant"; done
    reboot
    on 1 'ufw status | grep -qx "Status: active"'
    until_true on 1 'iptables --list-rules INPUT | grep 8472'
    expect_connected "the service adds its rules to ufw and Docker with iptables-$variant"
done
