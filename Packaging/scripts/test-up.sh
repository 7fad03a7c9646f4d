#!/bin/bash
# Two new Debian machines under systemd, from `dpkg -i` to pods that ping each other: test-up.sh PACKAGE.
# Then the unit felt-network@podman must keep podman's network in the machine's subnet.
# Uses this machine's own mirror. Needs root, debootstrap and systemd-container.
set -euo pipefail
new=$(readlink -f "$1")
. "$(dirname "$0")/machines.sh"
boot 1
boot 2

began=$EPOCHREALTIME
step "shop1: dpkg -i"
install_on 1 "$new"
install_on 2 "$new"
for wrong in '--insecure up' 'up --config /root/feltd.json' 'up --name self'; do
    refuses 1 "feltd $wrong"
done
refuses 1 'FELTD_NAME=x feltd up'
on 1 'echo FELTD_NAME=x >/root/default; cat /etc/default/feltd >>/root/default; cp /root/default /etc/default/feltd'
refuses 1 'feltd up --name y'
on 1 'sed -i 1d /etc/default/feltd'
[ "$(grep -c ^feltd: "$work/refused")" = 5 ] || { cat "$work/refused" >&2; exit 1; }
step "shop1 refuses what its service would ignore"
on 1 'sed -i "1i export FELTD_JOIN=192.168.60.2" /etc/default/feltd'
refuses 1 'feltd up'
refuses 1 'systemctl start feltd'
on 1 'test ! -e /var/lib/felt/identity; sed -i 1d /etc/default/feltd'
on 1 'sed -i "1i FELD_JOIN=192.168.60.2" /etc/default/feltd'
refuses 1 'feltd up'
on 1 'sed -i 1d /etc/default/feltd; mkdir -p /etc/systemd/system/feltd.service.d'
on 1 'printf "[Service]\nEnvironment=FELT_JOIN=192.168.60.2\n" >/etc/systemd/system/feltd.service.d/join.conf'
refuses 1 'feltd up'
grep -q "FELT_JOIN in the service's unit" "$work/refused" || { cat "$work/refused" >&2; exit 1; }
on 1 'test ! -e /var/lib/felt/identity && rm /etc/systemd/system/feltd.service.d/join.conf'
step "shop1 founds no cluster while its FELTD_JOIN is ignored or misspelt"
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
add_pod 1
add_pod 2
address=$(pod_address 2)
until_true ip netns exec "$name-pod1" ping -c 1 -W 1 "$address"
step "the pod on shop1 reaches the one on shop2"
on 2 'leasectl list'
refusal=$(on 2 'feltd up --backend host-gw 2>&1 || true')
[[ $refusal == *contradict*"feltd was not restarted" ]] || { echo "$refusal" >&2; exit 1; }
until_true on 2 'leasectl status'
on 2 'echo FELTD_BACKEND=host-gw >>/etc/default/feltd'
refuses 2 'feltd up'
on 2 'systemctl is-active --quiet feltd && { leasectl doctor || true; } | grep -F "next start"'
on 2 'sed -i "/^FELTD_BACKEND/d" /etc/default/feltd'
step "shop2 refuses another backend, and goes on"
fits='. /run/flannel/subnet.env; podman network inspect felt | grep -F "\"subnet\": \"${FLANNEL_SUBNET%.*}.0/24\""'
ip -n "$name-1" link delete cni0
on 1 'systemctl enable --now --quiet felt-network@podman'
until_true on 1 "$fits"
on 1 'leasectl move --force --wait'
until_true on 1 "$fits"
step "podman's network on shop1 has followed a change of the subnet"
on 1 'leasectl access enable >/dev/null && leasectl node remove shop2 --force'
ip -n "$name-2" link delete cni0
on 2 'systemctl disable --now --quiet feltd && leasectl cleanup && rm -r /var/lib/felt /etc/felt/token /etc/felt/feltd.json'
refusal=$(on 2 "$join 2>&1 || echo status \$?")
[[ $refusal == *"only invited machines"*"status 1" ]] || { echo "$refusal" >&2; exit 1; }
until_true on 1 'leasectl access | grep -q not-invited'
on 2 'leasectl status | grep -q "refuses this machine"'
step "shop2 is removed, its old line is refused, and it keeps asking"
token=$(on 1 'leasectl invite --uses 2 -o name')
on 2 "echo $token | feltd up --join -"
on 2 "! grep -qF $token /etc/felt/token && systemctl restart feltd"
until_true on 2 'leasectl ping shop1'
step "shop2 has joined by invitation, and has not kept it"
