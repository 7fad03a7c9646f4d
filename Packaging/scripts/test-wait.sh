#!/bin/bash
# Two Debian machines under systemd mount a share by name at boot, with the guide's line of fstab: test-wait.sh PACKAGE.
set -euo pipefail
package=$(readlink -f "$1")
line=$(grep x-systemd.requires "$(dirname "$0")/../../Documentation/guide/names.md")
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

unit=felt-wait@nas.hq.felt.internal.service
is_mounted() { on "$1" 'mountpoint /mnt/data'; }

for machine in 1 2; do
    boot $machine
    install_on $machine "$package"
    # Stands in for NFS. It looks the server up once, and connects to it.
    on $machine 'install -m 755 /dev/stdin /usr/sbin/mount.nfs' <<'SCRIPT'
#!/bin/sh -e
curl --silent --show-error --fail --head --max-time 20 "http://${1%:*}:2049/busybox"
exec mount -t tmpfs share "$2"
SCRIPT
    # The router is down.
    on $machine 'rm /etc/resolv.conf; echo nameserver 192.168.60.254 >/etc/resolv.conf'
done
on 1 'feltd up --name hq >/dev/null; leasectl token' | on 2 'feltd up --join - >/dev/null'
address=$(pod_address 1)
on 1 'cat >/etc/systemd/system/nas.service; systemctl enable --quiet --now nas' <<UNIT
[Unit]
After=feltd.service
[Service]
ExecStart=/usr/bin/busybox httpd -f -p 2049 -h /usr/bin
ExecStartPost=/bin/sh -c 'sleep 3; echo ${address%2}0 nas >/run/felt/names.d/nas'
[Install]
WantedBy=multi-user.target
UNIT
on 2 '! systemctl list-dependencies --all default.target | grep felt-wait'
on 2 'systemctl start felt-wait@hq felt-wait@nas.hq; getent hosts nas.hq.felt.internal >/dev/null'
step "no unit of Felt waits, and a wait ends when its name resolves"

for machine in 1 2; do on $machine 'cat >>/etc/fstab' <<<"$line"; done
for _ in 1 2 3; do
    power_off 2
    boot 2
    until_true is_mounted 2
done
step "another machine's share is mounted in three of three boots"

drop_in 2 felt-wait@.service <<<$'[Service]\nTimeoutStartSec=5'
for machine in 1 2; do power_off $machine; done
boot 2
on 2 "systemctl is-failed --quiet $unit; journalctl --unit $unit | grep -q 'waiting for nas.hq'"
refuses 2 'mountpoint --quiet /mnt/data'
step "the wait for an absent machine fails after the owner's time limit, and says why"

power_off 2
# From now on, a machine gets no default route.
connect() {
    ip -n "$name-$1" address add "192.168.60.$1/24" dev eth0
    ip -n "$name-$1" link set eth0 up
}
echo nameserver 192.0.2.53 >"$work/1/etc/resolv.conf"
boot 1
until_true is_mounted 1
step "a machine without an uplink or a peer mounts its own share"
