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

step "the image is sealed, and its first boot enables nothing"
install -D -m 600 "$work/1/root/.ssh/id_ed25519.pub" "$work/2/root/.ssh/authorized_keys"
# Debian's packages enable these two, and machines.sh has disabled them.
on 2 'systemctl enable --quiet ssh docker'
# dnsmasq is only recommended, so an image may lack it. A folder stands in for Debian's mirror.
on 2 'dpkg --remove dnsmasq-base' >/dev/null
mkdir "$work/mirror"
(
    cd "$work/mirror"
    apt-get download -qq -o APT::Sandbox::User=root dnsmasq-base
    mv ./*.deb dnsmasq.deb
    { dpkg-deb --field dnsmasq.deb; printf 'Filename: dnsmasq.deb\nSize: %s\nSHA256: %s\n' \
        "$(stat -c %s dnsmasq.deb)" "$(sha256sum dnsmasq.deb | cut -c-64)"; } >Packages
)
for machine in 1 2; do
    cp -r "$work/mirror" "$work/$machine/srv"
    echo 'deb [trusted=yes] file:/srv/mirror ./' >"$work/$machine/etc/apt/sources.list"
done
enabled='systemctl list-unit-files --no-legend --state=enabled'
on 2 "$enabled >/root/enabled; cp /etc/machine-id /root/first-id; $(block seal)"
power_off 2
boot 2
on 2 '! cat /var/lib/dbus/machine-id /etc/machine-id 2>/dev/null | grep -f /root/first-id'
on 2 "$enabled | diff /root/enabled -; test ! -e /var/lib/felt/identity"
# Other tools delete the machine ID, and systemd then applies the presets.
on 2 "systemctl preset feltd felt-web; test -z \"\$($enabled 'felt*')\""

step "the card loses its power during the first boot, boots again, and waits"
on 2 "rm /etc/cloud/cloud-init.disabled; $(block seal)"
seed=$work/2/var/lib/cloud/seed/nocloud
mkdir -p "$seed"
block user-data | sed "s/felt2-Ap…/$token/" >"$seed/user-data"
echo 'instance-id: shop1' >"$seed/meta-data"
printf 'datasource_list: [NoCloud]\nnetwork: {config: disabled}\n' >"$work/2/etc/cloud/cloud.cfg.d/99-test.cfg"
power_off 2
# While hq is silent, feltd up waits. `boot` would wait with it.
ip -n "$name-sw" link set p1 down
(
    until_true() { [ "$1" = on ] || until "$@" >/dev/null; do sleep 0.1; done; }
    boot 2
    timeout 90 sh -c 'until [ -s "$0" ]; do sleep 0.1; done' "$work/2/etc/felt/token" || touch "$work/late"
    power_off 2
)
[ ! -e "$work/late" ] || { echo "the first boot has not run feltd up" >&2; exit 1; }
ip -n "$name-sw" link set p1 up
boot 2
until_true on 2 'grep "waits for approval" /var/log/cloud-init-output.log'
until_true on 2 'test -z "$(ls /var/lib/cloud/scripts/per-boot)"'
on 2 "systemctl restart --no-block feltd; sleep 2; echo $token | feltd up --join - -o json" >"$work/waiting"
grep -q '"awaitsApproval": true' "$work/waiting"
grep -q '"changed": false' "$work/waiting"
card=$(sed -n 's/.*"nodeID": "\(.*\)".*/\1/p' "$work/waiting")
until_true on 1 "$(block approve | sed "s/ID/$card/")"
until_true on 2 'docker network inspect felt'
until_true on 2 "! grep -qF $token /etc/felt/token"
step "it is approved, has Docker's network, and has erased the invitation"
until_true on 1 '! leasectl status --all --strict -o json >/root/status && grep names-no-dnsmasq /root/status'
step "status --all reports that it lacks dnsmasq"

block playbook >"$work/1/root/site.yml"
printf 'allow shops hq icmp\n' >"$work/1/root/access.felt"
printf 'hq ansible_connection=local\n[shops]\n192.168.60.2 ansible_user=root felt_token=%s\n' "$token" >"$work/1/root/hosts"
# Runs the playbook. The first argument is a pattern for the numbers of changed tasks, on the shop and on hq.
play() {
    on 1 "cd /root; LC_ALL=C.UTF-8 ANSIBLE_HOST_KEY_CHECKING=false ansible-playbook -i hosts site.yml ${2:-} </dev/null 2>&1 | cat" \
        >"$work/play"
    [[ $(sed -n 's/.* changed=\([0-9]*\) *unreachable=0 *failed=0.*/\1/p' "$work/play" | xargs) =~ ^$1$ ]] ||
        { cat "$work/play" >&2; exit 1; }
}
play '[0-9] [0-9]'
play '0 0'
until_true on 2 'getent hosts hq.felt.internal'
until_true on 1 'leasectl status --all --strict'
on 2 "journalctl >/root/journal; grep -q 'ansible.*Invoked' /root/journal; ! grep -F ${token:0:40} /root/journal"
step "the playbook makes names work, logs no token, and changes nothing in its second run"

printf 'allow shops hq tcp/5432\n' >>"$work/1/root/access.felt"
play '0 1' --check
on 1 '! leasectl access | grep 5432'
step "--check reports changed rules, and does not apply them"

dpkg-deb --raw-extract "$package" "$work/older"
sed -i 's/^Version: .*/&~older/' "$work/older/DEBIAN/control"
dpkg-deb -Znone --build "$work/older" "$work/1/root/felt.deb" >/dev/null
play '2 3'
on 2 'dpkg-query --show felt | grep -q older'
step "the playbook goes back to an older version"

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
