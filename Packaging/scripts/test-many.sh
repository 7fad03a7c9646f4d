#!/bin/bash
# Runs Documentation/guide/many-machines.md on two Debian machines under systemd: test-many.sh PACKAGE. Then feltd up must
# survive wrong settings, and everything must work after a power cut. Needs what machines.sh needs.
# shellcheck disable=SC2016  # The machines expand these.
set -euo pipefail
package=$(readlink -f "$1")
page=$(readlink -f "$(dirname "$0")/../../Documentation/guide/many-machines.md")
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"
block() { sed -n "/<!-- run: many $1 -->/,/^\`\`\`\$/p" "$page" | sed '1,2d; $d'; }
pods_meet() { until_true ip netns exec "$name-pod2" ping -c 1 -W 1 "$(pod_address 1)"; }

boot 1
boot 2
install_on 1 "$package"
install_on 2 "$package"
on 1 'ssh-keygen -q -N "" -t ed25519 -f /root/.ssh/id_ed25519; feltd up --name hq; leasectl access enable' >/dev/null
token=$(on 1 "$(block invite) -o name")

step "the image is sealed, and its first boot starts nothing"
install -D -m 600 "$work/1/root/.ssh/id_ed25519.pub" "$work/2/root/.ssh/authorized_keys"
# A first boot enables every unit that no preset names. These would wait for DHCP, or close the machine.
mkdir -p "$work/2/etc/systemd/system-preset"
printf 'disable %s\n' 'systemd-networkd*' 'firewalld*' 'ufw*' 'nftables*' 'podman*' \
    >"$work/2/etc/systemd/system-preset/10-test.preset"
on 2 "systemctl enable --quiet ssh; cp /etc/machine-id /root/first-id; $(block seal)"
power_off 2
boot 2
on 2 '! cat /var/lib/dbus/machine-id /etc/machine-id 2>/dev/null | grep -f /root/first-id'
on 2 'test ! -e /var/lib/felt/identity; test -z "$(systemctl list-unit-files --no-legend --state=enabled "felt*")"'

step "the card boots with its user data, and waits"
on 2 "rm /etc/cloud/cloud-init.disabled; $(block seal)"
seed=$work/2/var/lib/cloud/seed/nocloud
mkdir -p "$seed"
block user-data | sed "s/felt2-Ap…/$token/" >"$seed/user-data"
echo 'instance-id: shop1' >"$seed/meta-data"
printf 'datasource_list: [NoCloud]\nnetwork: {config: disabled}\n' >"$work/2/etc/cloud/cloud.cfg.d/99-test.cfg"
power_off 2
boot 2
until_true on 2 'grep "waits for approval" /var/log/cloud-init-output.log'
on 2 "systemctl restart --no-block feltd; sleep 2; echo $token | feltd up --join - -o json" >"$work/waiting"
grep -q '"awaitsApproval": true' "$work/waiting"
grep -q '"changed": false' "$work/waiting"
card=$(sed -n 's/.*"nodeID": "\(.*\)".*/\1/p' "$work/waiting")
until_true on 1 "$(block approve | sed "s/ID/$card/")"
until_true on 2 'leasectl status'
until_true on 2 "! grep -qF $token /etc/felt/token"
step "it is approved, and has erased the invitation"

block playbook >"$work/1/root/site.yml"
printf 'allow shops hq icmp\n' >"$work/1/root/access.felt"
printf 'hq ansible_connection=local\n[shops]\n192.168.60.2 ansible_user=root felt_token=%s\n' "$token" >"$work/1/root/hosts"
play='cd /root; LC_ALL=C.UTF-8 ANSIBLE_HOST_KEY_CHECKING=false ansible-playbook -i hosts site.yml </dev/null 2>&1 | cat'
on 1 "$play" >"$work/first"
on 1 "$play" >"$work/second"
[ "$(grep -c 'unreachable=0 *failed=0' "$work/first")" = 2 ] || { cat "$work/first" >&2; exit 1; }
[ "$(grep -c 'changed=0 *unreachable=0 *failed=0' "$work/second")" = 2 ] || { cat "$work/second" >&2; exit 1; }
step "the playbook's second run changes nothing"

for interface in eth9 lo; do
    refuses 2 "feltd up --iface $interface"
    on 2 '! grep iface /etc/felt/feltd.json && feltd up >/dev/null'
done
on 2 'cp /etc/felt/feltd.json /root; echo "{\"ifcae\": 1}" >/etc/felt/feltd.json'
refuses 2 'feltd up'
on 2 'grep -q ifcae /etc/felt/feltd.json; leasectl status | grep -q "next start.*ifcae"; cp /root/feltd.json /etc/felt'
on 2 'feltd up --mtu 1400 --dry-run | grep -q "would: store --mtu"; ! grep mtu /etc/felt/feltd.json'
on 2 'feltd up --mtu 1400 >/dev/null; feltd up --unset mtu >/dev/null; ! grep mtu /etc/felt/feltd.json'
on 2 'hostname till; feltd up | grep -q "now called till"'
on 2 'systemctl disable --quiet feltd; feltd up -o json | grep -q "changed.: true"'
step "feltd up takes wrong settings back, and notices a new host name and a disabled unit"

for machine in 1 2; do power_off "$machine"; done
for machine in 1 2; do boot "$machine"; done
until_true on 1 'leasectl status --all --strict'
for machine in 1 2; do
    on "$machine" 'systemctl stop felt-network@docker docker.socket docker; ip link delete felt0 2>/dev/null || true'
    add_pod "$machine"
done
pods_meet
step "after a power cut, the shop's pod reaches hq's"
