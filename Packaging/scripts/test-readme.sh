#!/bin/bash
# Follows the README's "Connect two machines" on Debian 13, with a public machine and one behind NAT: test-readme.sh PACKAGE.
# A capture must show none of the containers' bytes. The same commands with --backend vxlan are the control.
# Needs what machines.sh needs, and a kernel with WireGuard.
# shellcheck disable=SC2016  # The machines expand these.
set -euo pipefail
package=$(readlink -f "$1") readme=$(readlink -f "$(dirname "$0")/../../README.md")
export FELT_SUITE=trixie
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"
# shellcheck source=Packaging/scripts/image-machines.sh
. "$(dirname "$0")/image-machines.sh"

declare -A machines=([home]=1 [vps]=2)
greeting='Hello from home'
mapfile -t lines < <(sed -n '/^## Connect two machines/,/^## /p' "$readme" | grep -E '^(home|vps)# ')
[ "${lines[0]:-}" = 'vps# feltd up' ] || fail "the README does not begin with \`feltd up\` alone: ${lines[0]:-}"

show_logs() { for machine in 1 2; do on $machine 'journalctl -u feltd -n 15'; done; }
enter() { on "${machines[${1%%#*}]}" "${1#*# }"; } # line with its prompt
is_greeted() { enter "${lines[-1]/.home./.shop1.}" | grep -x "$greeting"; }

follow_readme() { # flags for the first command
    local line token
    for machine in 1 2; do install_on $machine "$package"; done
    quietly enter "${lines[0]} $*"
    token=$(grep -o 'felt1-[^ ]*' "$work/output")
    for line in "${lines[@]:1:${#lines[@]}-2}"; do quietly enter "${line/felt1-*…/$token}"; done
    capture is_greeted
}

for machine in 1 2; do
    make_disk $machine
    boot $machine offline
    on $machine 'systemctl start docker; mkdir -p /root/image/bin; cd /root/image; cp /usr/bin/busybox bin
        for program in sh httpd wget; do ln -s busybox bin/$program; done
        tar -c . | docker import - busybox >/dev/null'
done
connect_through_nat

follow_readme
fails capture_shows "$greeting|HTTP/1" || fail "the router can read the containers' bytes"
until_true on 2 'leasectl status --all --strict'
step "the README's commands connect two containers through NAT, and the router reads none of their bytes"

quietly on 1 'docker rm --force web'
for machine in 1 2; do quietly on $machine 'docker network rm felt; dpkg --purge felt'; done
# VXLAN does not cross NAT.
switch nft delete table ip nat
follow_readme --backend vxlan
capture_shows "$greeting" || fail "the capture does not work"
step "with --backend vxlan, it reads them"
