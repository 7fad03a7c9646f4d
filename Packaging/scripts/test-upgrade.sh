#!/bin/bash
# The life of two machines with Docker: test-upgrade.sh PACKAGE FORMER_PACKAGE. One starts with each package. They join,
# are upgraded, save their firewall, lose power, and one goes back. FELT_SUITE chooses their Debian release.
set -euo pipefail
new=$(readlink -f "$1") former=$(readlink -f "$2")
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

address_of() { on "$1" "docker inspect --format '{{.NetworkSettings.Networks.felt.IPAddress}}' web$1"; }
fetches() { on "$1" "docker exec web$1 busybox wget -T 2 -qO /dev/null http://web$2.felt.internal/busybox"; }
# The switch is a host in the machines' LAN that is no member.
stranger_fetches() { ip netns exec "$name-sw" curl --silent --fail --max-time 2 --output /dev/null "http://$1/busybox"; }

expect_working() {
    until_true fetches 1 2
    until_true fetches 2 1
    until_true on 1 'leasectl status --all --strict'
    ip -n "$name-sw" route replace 10.244.0.0/16 via 192.168.60.1
    if stranger_fetches "$(address_of 1)"; then echo "a stranger reaches the container" >&2 && exit 1; fi
    step "$*"
}

boot 1
boot 2
install_on 1 "$former"
install_on 2 "$new"
on 1 'feltd up >/dev/null; leasectl token' | on 2 'feltd up --join - >/dev/null'
for machine in 1 2; do
    on $machine "systemctl enable --quiet --now docker felt-network@docker
        tar -C /usr -c bin/busybox | docker import - busybox >/dev/null
        leasectl network docker >/dev/null 2>&1
        docker run --detach --network felt --restart always --stop-timeout 0 --name web$machine \
            --label felt.subdomains=true busybox busybox httpd -f -h /bin >/dev/null"
done
on 1 'grep PRETTY_NAME /etc/os-release; docker --version; nft --version'
expect_working "both versions run in one cluster"

install_on 1 "$new"
expect_working "the upgrade keeps the containers connected"
until_true on 1 'getent hosts www.web2.shop2.felt.internal'
for machine in 1 2; do until_true on $machine 'leasectl doctor'; done

# The owner closes one of two ports. The whole ruleset must load, but Docker cannot read its own tables once nft has
# loaded them, so the machine boots without those.
on 1 "nft 'table inet owner { chain input { type filter hook input priority 0; tcp dport 82 drop; }; }'"
on 1 'nft list ruleset 2>/dev/null >/root/all.nft; unshare --net nft --file /root/all.nft
    sed -nE "/^table [a-z6]+ (felt|owner)/,/^}/p" /root/all.nft >/etc/nftables.conf
    systemctl enable --quiet nftables'
for machine in 1 2; do power_off $machine; done
for machine in 1 2; do boot $machine; done
on 1 'systemctl is-active --quiet nftables'
for port in 81 82; do on 1 "systemd-run --quiet busybox httpd -f -p $port -h /usr/bin"; done
until_true stranger_fetches 192.168.60.1:81
if stranger_fetches 192.168.60.1:82; then echo "the owner's firewall is gone" >&2 && exit 1; fi
expect_working "after a power cut, the saved firewall is back and the containers are connected"

install_on 2 "$former"
expect_working "a machine goes back to the former version"
