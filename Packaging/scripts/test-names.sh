#!/bin/bash
# Containers' names on two Debian machines under systemd, set up as the README says: test-names.sh PACKAGE.
set -euo pipefail
package=$(readlink -f "$1")
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

for machine in 1 2; do
    boot $machine
    install_on $machine "$package"
done
on 1 'mv /usr/sbin/dnsmasq /root; feltd up | grep dnsmasq-base; leasectl doctor | grep dnsmasq-base'
on 1 'mv /root/dnsmasq /usr/sbin; feltd up >/dev/null'
on 1 'leasectl token' | on 2 'feltd up --join - >/dev/null'
until_true on 1 'pgrep --exact --uid nobody dnsmasq'
step "up says what to install, and then starts dnsmasq without privileges"

import='tar -C / -c bin/busybox |'
podman='podman run --network felt --ulimit nofile=1024:1024 --ulimit nproc=1024:1024 --cgroups=disabled'
on 1 "$import podman import --quiet - busybox; leasectl network podman"
on 2 "systemctl enable --quiet --now docker; $import docker import - busybox; leasectl network docker 2>/root/next"
on 2 'grep -q "enabled felt-network@docker" /root/next; systemctl is-enabled --quiet felt-network@docker'
on 2 'leasectl network docker 2>/root/next; test ! -s /root/next; systemctl disable --quiet --now felt-network@docker'
on 2 'systemctl mask --quiet felt-network@docker; leasectl network docker 2>/root/next; test ! -s /root/next'
on 2 'systemctl unmask --quiet felt-network@docker'
on 1 "$podman --detach --name web busybox busybox sleep 3600"
on 2 'docker run --detach --network felt --restart always --stop-timeout 0 --name db busybox busybox httpd -f -h /bin'
fetch='podman exec web busybox wget -qO /dev/null http://db.felt.internal/busybox'
until_true on 1 "$fetch"
until_true on 2 'docker exec db busybox ping -c 1 web.shop1.felt.internal'
for machine in 1 2; do on $machine '! leasectl doctor -o json | grep names-'; done
step "containers of podman and Docker reach each other by name"

on 1 "systemctl stop feltd; $fetch; systemctl restart felt-dns"
until_true on 1 "$fetch"
on 1 'feltd up --dns-port 8553 >/dev/null'
until_true on 1 "ss -lun | grep :8553 && $fetch"
step "names resolve while feltd is stopped, and at another port"

for _ in 1 2 3; do on 2 'dpkg -i /root/felt.deb; leasectl status; getent hosts db.felt.internal' >/dev/null; done
drop_in 2 felt-dns.service <<<$'[Service]\nExecStart=\nExecStart=/bin/sh -c "sleep 3; exec leasectl names serve"'
on 2 'dpkg -i /root/felt.deb; leasectl status' >/dev/null
drop_in 2 felt-dns.service <<<$'[Service]\nExecStart=\nExecStart=/bin/sleep 600'
on 2 'timeout 20 dpkg -i /root/felt.deb >/dev/null'
on 2 'rm -r /etc/systemd/system/felt-dns.service.d; systemctl daemon-reload'
on 2 'systemctl stop felt-dns; timeout 8 dpkg -i /root/felt.deb >/dev/null; systemctl start felt-dns'
step "an installation returns when names answer again, and does not wait long for them"

on 2 'systemctl stop docker.service 2>/dev/null; sleep 4; ! systemctl is-active --quiet docker.service'
until_true on 1 '! getent hosts db.felt.internal'
power_off 2
boot 2
until_true on 1 "$fetch"
until_true on 2 'getent hosts web.felt.internal'
step "a stopped Docker stays stopped, and names return after a power cut"

on 2 'printf "FELTD_%s\n" NETWORK=10.245.0.0/16 VNI=2 BIND=0.0.0.0:8475 DNS_PORT=8454 >/etc/default/feltd-shop
    systemctl start feltd@shop
    leasectl --instance shop network docker
    docker network connect felt-shop db'
until_true on 2 'getent hosts db.felt-shop.internal | grep ^10.245.'
on 2 'dpkg --purge felt >/dev/null'
on 2 '! pgrep -a dnsmasq && ! pgrep -a leasectl && ! nft list tables | grep names && ! find /etc/systemd | grep felt'
step "a second instance has its own units, and removing the package ends all of them"
