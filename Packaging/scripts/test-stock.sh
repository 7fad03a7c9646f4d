#!/bin/bash
# Two machines like Debian 13's cloud image, with its Docker and Compose: test-stock.sh PACKAGE. They run the demo, follow
# the README and the Compose recipe, and then get another MTU and another subnet.
set -euo pipefail
package=$(readlink -f "$1") top=$(readlink -f "$(dirname "$0")/../..")
export FELT_SUITE=trixie FELT_CLOUD_IMAGE=1
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

# cloud-init hands the network's settings to netplan, and that to systemd-networkd.
provision() { # machine
    local seed=$work/$1/var/lib/cloud/seed/nocloud
    cp -a "$image" "$work/$1"
    systemd-id128 new >"$work/$1/etc/machine-id"
    mkdir -p "$seed"
    echo "{instance-id: shop$1, local-hostname: shop$1}" >"$seed/meta-data"
    printf '#cloud-config\nssh_genkeytypes: [ed25519]\n' >"$seed/user-data"
    cat >"$seed/network-config" <<YAML
version: 2
ethernets:
  eth0:
    addresses: [192.168.60.$1/24]
    routes: [{to: default, via: 192.168.60.254}]
    nameservers: {addresses: [192.168.60.254]}
YAML
}

recipe() { # label of a block
    awk -v label="<!-- run: compose $1 -->" '$0 == label { found = 1; getline; next } found && /^```/ { exit } found' \
        "$top/Documentation/guide/compose.md"
}

start_blog() {
    on 2 "cd /root; $(recipe back) 2>/dev/null"
    on 1 "cd /root; $(recipe front) 2>/dev/null"
}

set_mtu() {
    for machine in 1 2; do
        on $machine "netplan set ethernets.eth0.mtu=$1; netplan generate 2>/dev/null; networkctl reload"
    done
}

# Both images are busybox with a web server, and its own file is large enough to fill packets.
blog_works() {
    on 1 'docker exec blog-web-1 busybox wget -T 3 -qO /dev/null http://blog-cache.shop2.felt.internal:8080/busybox' &&
        ip netns exec "$name-sw" curl --silent --fail --noproxy '*' --max-time 3 --output /dev/null 192.168.60.1/busybox
}

expect_working() {
    until_true blog_works
    until_true on 1 'leasectl status --all --strict'
    for machine in 1 2; do until_true on $machine 'leasectl doctor'; done
    step "$*"
}

status_says() { on "$1" "leasectl status | grep -F '$2'"; }
follow_status() { on "$1" 'leasectl status | sed -n "s/^ *do: \(.*docker compose\)/\1/p" | sh -e >/dev/null 2>&1'; }

for machine in 1 2; do
    provision $machine
    boot $machine offline
    install_on $machine "$package"
    on $machine 'grep -q "^hosts:.* resolve " /etc/nsswitch.conf
        test -e /etc/dhcpcd.conf -a -e /etc/netplan/50-cloud-init.yaml
        systemctl is-active --quiet systemd-resolved
        systemctl enable --quiet --now docker
        tar -C /usr -c bin/busybox |
            docker import --change "CMD [\"busybox\", \"httpd\", \"-f\", \"-p8080\", \"-h/bin\"]" \
                --change "STOPSIGNAL SIGKILL" - busybox >/dev/null
        docker tag busybox my-blog; docker tag busybox redis'
done
on 1 'grep PRETTY_NAME /etc/os-release; docker --version; docker compose version'

cp -r "$top"/{Integration,Packaging} "$work/1/root"
on 1 'cd /root; ln -s /usr/sbin/feltd /usr/bin/leasectl .; Integration/demo.py . >log 2>&1 || { tail log; false; }'
step "the demo passes beside systemd-resolved"

on 1 'feltd up >/dev/null; leasectl token' | on 2 'feltd up --join - >/dev/null'
for machine in 1 2; do
    on $machine 'leasectl network docker >/dev/null 2>&1; systemctl enable --quiet --now felt-network@docker'
    recipe file >"$work/$machine/root/compose.yaml"
done
on 2 'docker run -d --network felt --name hello busybox >/dev/null'
until_true on 1 'docker run --rm --network felt busybox busybox wget -qO /dev/null hello.felt.internal:8080/busybox'
until_true on 1 'curl --silent --fail --output /dev/null hello.felt.internal:8080/busybox'
start_blog
expect_working "the README and the Compose recipe work"

set_mtu 1440
for machine in 1 2; do until_true on $machine 'docker network inspect felt | grep "driver.mtu.: .13"'; done
on 2 'leasectl move --force --wait >/dev/null'
expect_working "the recipe's services follow a smaller MTU and another subnet without repair"

# With `networks:`, this Compose starts a service with the network's ID, so that Docker cannot reconnect it.
for machine in 1 2; do
    sed -i 's/network_mode: felt/networks: [felt]/; $a networks: {felt: {external: true}}' "$work/$machine/root/compose.yaml"
done
start_blog
expect_working "the services also work with networks:"

set_mtu 1400
for machine in 1 2; do until_true status_says $machine 'MTU is too large'; done
until_true blog_works
until_true on 1 'leasectl status --all'
refuses 1 'leasectl status --all --strict >&2'
for machine in 1 2; do follow_status $machine; done
expect_working "a smaller MTU disconnects nothing, and status has the commands that apply it"

on 2 'leasectl move --force --wait >/dev/null'
until_true status_says 2 'without the network felt: blog-cache-1 (Compose project blog)'
until_true on 1 'curl --silent --fail --max-time 3 --output /dev/null hello.felt.internal:8080/busybox'
refuses 1 'leasectl status --all >&2'
follow_status 2
expect_working "after a change of the subnet, status fails until its command has recreated the service"

for machine in 1 2; do power_off $machine; done
for machine in 1 2; do boot $machine offline; done
expect_working "both machines return after a power cut"
