#!/bin/bash
# The arm64 machine's part of test-package.sh: installs the package, joins the cluster, and exchanges files with the
# container at 10.244.1.2.
#
# Usage: join.sh PACKAGE TOKEN CHECKSUM    CHECKSUM is that of the file which the other container serves.
set -euo pipefail
package=$1 token=$2 checksum=$3
trap '[ $? = 0 ] || journalctl --no-pager --lines 80' EXIT

until_true() {
    local deadline=$((SECONDS + 300))
    until "$@"; do
        ((SECONDS < deadline)) || { echo "still fails after 300 s: $*" >&2 && exit 1; }
        sleep 3
    done
}

# Saves a file of the other container in /root. In emulation, `podman exec` would take a quarter of a minute.
fetch() {
    nsenter --target "$(cat /run/arm.pid)" --net timeout 60 busybox wget -qO "/root/$1" "http://10.244.1.2/$1" &&
        [ -s "/root/$1" ]
}

echo pi >/proc/sys/kernel/hostname
echo nameserver 127.0.0.1 >/etc/resolv.conf
ip address add 192.168.60.2/24 dev eth0
ip link set eth0 up
ip route add default via 192.168.60.254
# podman's storage does not work on this machine's overlay file system.
mkdir -p /var/lib/containers
mount -t tmpfs containers /var/lib/containers

dpkg -i "$package"
feltd up --subnet 10.244.2.0/24 --join - <<<"$token" | grep -v felt1-
leasectl network podman
tar -C /usr -c bin/busybox | podman import --quiet - busybox
# Without D-Bus, podman cannot ask systemd for a cgroup.
podman --cgroup-manager=cgroupfs run --detach --cgroups=disabled --pidfile /run/arm.pid --network felt --name arm \
    --ip 10.244.2.2 busybox busybox httpd -f -h /bin

until_true fetch busybox
[ "$(sha256sum </root/busybox)" = "$checksum" ] || { echo "the amd64 container's file arrived changed" >&2 && exit 1; }
echo "The arm64 container has fetched a file from the amd64 container."
# The other container publishes the checksum of what it has fetched.
until_true fetch fetched
[ "$(cat /root/fetched)" = "$(sha256sum </usr/bin/busybox)" ] || { echo "this machine's file arrived changed" >&2 && exit 1; }

systemctl start felt-web
until_true curl --silent --fail --output /root/metrics http://127.0.0.1:8474/metrics
grep '^felt_build_info' /root/metrics
until_true leasectl --timeout 60 status --all
