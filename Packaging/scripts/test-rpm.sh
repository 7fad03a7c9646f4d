#!/bin/bash
# Installs, upgrades and erases the rpm, with Debian's rpm on a machine under systemd: test-rpm.sh DEBIAN-PACKAGE.
set -euo pipefail
scripts=$(dirname "$0")
# shellcheck source=Packaging/scripts/machines.sh
. "$scripts/machines.sh"

dpkg-deb --raw-extract "$1" "$work/older"
sed -i 's/^Version: .*/Version: 0.0.1-rc1/' "$work/older/DEBIAN/control"
dpkg-deb -Znone --build "$work/older" "$work/older.deb" >/dev/null
boot 1
"$scripts/rpm.sh" "$work/older.deb" "$work/1/root/older"
"$scripts/rpm.sh" "$1" "$work/1/root/newer"

# Debian's rpm knows nothing of the installed libraries, so the dependencies are compared with those that RHEL 9 provides.
on 1 'rpm -qp --requires /root/newer/*.rpm' | sort -u >"$work/requires"
for need in nftables shadow-utils 'libmnl.so.0(' 'libc.so.6(GLIBC_2.34)'; do grep -qF "$need" "$work/requires"; done
known='^(/bin/sh|coreutils|nftables|shadow-utils)$|^(config|rpmlib|rtld)\(|^(ld-linux[^.]*|lib(c|m|gcc_s|mnl|stdc\+\+))\.so'
if grep -vE "$known" "$work/requires"; then echo "RHEL 9 may not provide these" >&2; exit 1; fi
step "the rpm requires only what RHEL 9 and Fedora provide"

main_process() { on 1 'systemctl show --value --property MainPID feltd'; }
on 1 'rpm --install --nodeps /root/older/*.rpm | grep -q "feltd up"; getent group felt >/dev/null'
on 1 'test -s /usr/share/felt/grafana-dashboard.json; test -s /usr/share/felt/prometheus-alerts.yml'
on 1 '! systemctl is-active --quiet feltd'
on 1 'feltd up --name packaged >/dev/null; stat -c %a /etc/felt/feltd.json /etc/default/feltd | uniq | grep -qx 600'
step "it installs, and feltd up starts the service"

process=$(main_process) address=$(pod_address 1)
on 1 'rpm --upgrade --nodeps /root/newer/*.rpm'
[ "$(main_process)" != "$process" ]
[ "$(pod_address 1)" = "$address" ]
on 1 'systemctl is-enabled --quiet feltd; leasectl list | grep -q packaged; rpm --verify --nodeps --noconfig felt'
step "an upgrade restarts feltd, and keeps the settings and the subnet"

on 1 'rpm --erase felt; test -f /var/lib/felt/felt.db; grep -q packaged /etc/felt/feltd.json.rpmsave'
on 1 '! pgrep -ax feltd && ! pgrep -ax dnsmasq && ! ip link | grep flannel && ! nft list tables | grep felt'
on 1 '! find /usr /etc/systemd -name "*felt*" | grep .'
step "erasing it ends the units and cleans the kernel, and keeps the state"
