#!/bin/bash
# An emulated arm64 machine joins an amd64 machine, each with its Debian package under systemd. Their podman containers
# must fetch a file from each other. The arm64 machine's part is in join.sh.
#
# Usage: test-package.sh AMD64-PACKAGE ARM64-PACKAGE EMULATOR...
#   EMULATOR runs the command that follows it on a machine with systemd, whose eth0 is connected to the tap device p2.
set -euo pipefail
amd64=$(readlink -f "$1") arm64=$(readlink -f "$2")
shift 2
here=$(realpath "$(dirname "$0")")
# shellcheck source=Packaging/scripts/machines.sh
. "$here/../../Packaging/scripts/machines.sh"

boot 1
install_on 1 "$amd64"
on 1 'feltd up --backend vxlan --subnet 10.244.1.0/24 >/dev/null; leasectl network podman'
on 1 'tar -C / -c bin/busybox | podman import --quiet - busybox'
on 1 'podman run --detach --network felt --ulimit nofile=1024:1024 --ulimit nproc=1024:1024 --cgroups=disabled \
    --name intel --ip 10.244.1.2 busybox busybox httpd -f -h /bin'
step "the amd64 machine has a cluster and a container"

ip -n "$name-sw" tuntap add p2 mode tap
ip -n "$name-sw" link set p2 master switch up
# timeout passes a signal on to its whole process group.
timeout 1h ip netns exec "$name-sw" "$@" "$here/join.sh" "$arm64" "$(on 1 'leasectl token')" \
    "$(on 1 'sha256sum </bin/busybox')" &
emulator=$!
trap 'kill "$emulator" 2>/dev/null || true; clean' EXIT

# Bytes 18 and 19 of a program name its architecture.
is_for_arm64() { [ "$(od -An -j18 -N2 -tx2 "$1")" = " 00b7" ]; }
fetch='podman exec intel busybox timeout 60 busybox wget -qO - http://10.244.2.2/busybox'
until on 1 "$fetch" >"$work/fetched" 2>"$work/log"; do
    kill -0 "$emulator" 2>/dev/null || { echo "the arm64 container was never reached: $(cat "$work/log")" >&2 && exit 1; }
    sleep 10
done
is_for_arm64 "$work/fetched" || { echo "the file did not come from an arm64 machine" >&2 && exit 1; }
step "the amd64 container has fetched a file from the arm64 container"
until_true on 1 'leasectl status --all'
on 1 "podman exec intel busybox sh -c 'echo \"$(sha256sum <"$work/fetched")\" >/bin/fetched'"
wait "$emulator"
trap clean EXIT
step "the arm64 machine has passed its checks"
