#!/bin/bash
# Follows Documentation/guide/container-image.md on a Debian machine with Docker, beside a machine with the package.
#
# Usage: test-image.sh PACKAGE IMAGE_FOLDER COMPOSE PART
#   IMAGE_FOLDER  what image.sh has written
#   COMPOSE       the program docker-compose
#   PART          create: creates a cluster, and lives through restarts, an upgrade, a move, faults and allow rules
#                 join:   joins a cluster, on a host with iptables-legacy
#                 mistakes: joins by one variable, and recovers from wrong tokens, a prune, a lost volume and the package
#                 resolver: boots before DHCP has written resolv.conf, while its hub moves
#                 host:   needs the host's kernel settings changed, and runs beside firewalld
#                 boot:   passes no cleartext and no stranger at a boot, however late Felt's container starts
#                 upgrade: the same with VXLAN, after an upgrade from the image in the folder FELT_FORMER_IMAGE
#                 podman: the same on a host with podman
#                 firewalld: upgrades from that image on a host with firewalld, under traffic
#                 podman_upgrade: the same on a host with podman
#                 default: creates a cluster without a setting, which must encrypt. The kernel must have WireGuard
#                 nat:    joins from behind NAT, and requires encryption. The kernel must have WireGuard
# FELT_DOCKER names a folder in which another version of Docker is unpacked, for the machine with the image.
# Needs what machines.sh needs.
# shellcheck disable=SC2016  # The machines expand these.
set -euo pipefail
package=$(readlink -f "$1") files=$(readlink -f "$2") compose=$(readlink -f "$3") part=$4
page=$(readlink -f "$(dirname "$0")/../../Documentation/guide/container-image.md")
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"
# shellcheck source=Packaging/scripts/image-machines.sh
. "$(dirname "$0")/image-machines.sh"

# MARK: The machines. 1 has the image, and 2 the package.

# The container runtime of machine 1.
engine=docker

show_logs() {
    on 1 'journalctl --boot --unit docker --unit felt-podman-guard --lines 15'
    if [ $engine = docker ]; then nas 'timeout 20 docker compose logs --tail 15'; else on 1 'podman logs --tail 15 felt'; fi
}

for machine in 1 2; do make_disk $machine; done
install -D "$compose" "$work/1/usr/local/lib/docker/cli-plugins/docker-compose"
if [ -n "${FELT_DOCKER:-}" ]; then
    cp -a "$FELT_DOCKER"/root/usr/{bin,sbin} "$work/1/usr"
    # Docker 20.10 needs this library.
    cp /usr/lib/*/libdevmapper.so.1.* "$work/1/usr/lib"
fi
mkdir -p "$work/1/srv"/{felt,current,former}
attach --bind -o ro "$files" "$work/1/srv/current"
[ -z "${FELT_FORMER_IMAGE:-}" ] || attach --bind -o ro "$FELT_FORMER_IMAGE" "$work/1/srv/former"

# Puts the `current` or the `former` image, and its compose.yaml, into the page's folder.
provide() { cp "$work/1/srv/$1/compose.yaml" "$work/1/srv/felt/" && ln -sf "../$1/felt-image.tar" "$work/1/srv/felt/"; }
provide current

nas() { on 1 "cd /srv/felt; $1"; }
leasectl() { nas "docker exec felt leasectl $*"; }
follow() { quietly nas "${2:-}"$'\n'"$(block "$page" "image $1")"; } # label, [variables]

start_docker() { # machine
    on "$1" 'systemctl enable --quiet --now docker; tar -C /usr -c bin/busybox | docker import - busybox >/dev/null'
}

run() { # machine, name, busybox's arguments
    on "$1" "docker run --detach --network felt --restart always --stop-timeout 0 --name $2 busybox busybox $3 >/dev/null"
}
serve() { run "$1" "$2" 'httpd -f -h /etc'; }

start_package() { # flags of feltd up
    install_on 2 "$package"
    quietly on 2 "feltd up $*; leasectl network docker; systemctl enable --now felt-network@docker"
    serve 2 web2
}

restart_machine() { # [offline]
    power_off 1
    boot 1 "$@"
    route_stranger
}

# MARK: Packets

address_of() { on "$1" "docker inspect --format '{{.NetworkSettings.Networks.felt.IPAddress}}' $2"; }
fetches() { # machine, container
    on "$1" "docker exec web$1 busybox timeout 5 busybox wget -qO- http://$2.felt.internal/hostname" | grep -q .
}
has_left() { address_of 1 web1 | grep '^10\.244' | grep -vx "$1"; }
identity() { nas 'sha256sum <$(docker volume inspect --format "{{.Mountpoint}}" felt)/identity'; }

# The switch is a host in the machine's LAN that is no member.
route_stranger() { switch ip route replace 10.244.0.0/16 via 192.168.60.1; }
stranger_reaches() { switch ping -c 2 -i 0.2 -W 1 "$(address_of 1 web1)" >/dev/null; }

# From now on, the stranger pings the first two containers of the machine's present subnet.
start_stranger() {
    local address host
    address=$(address_of 1 web1)
    route_stranger
    for host in 2 3; do
        ip netns exec "$name-sw" ping -n -i 0.01 -w 3000 "${address%.*}.$host" >>"$work/stranger" 2>&1 &
        background+=($!)
    done
}
answers_to_stranger() { grep -c 'bytes from 10\.244' "$work/stranger" || true; }

expect_working() {
    until_true fetches 1 web2
    until_true fetches 2 web1
    until_true on 1 'getent hosts web2.felt.internal'
    until_true leasectl status --all
    kill -0 "${background[@]}"
    [ "$(answers_to_stranger)" = 0 ] || fail "a stranger has reached a container"
    step "$*"
}

# MARK: Steps that several parts take

kernel_state() {
    on 1 'ip -oneline link | cut -d: -f2 | cut -d@ -f1; ip route show table all | grep -v fe80; ip rule
        nft list tables | grep felt || true; iptables-save | grep -E "felt|flannel|10\.244" || true' | sort
}

install_image() {
    start_docker 1
    start_docker 2
    kernel_state >"$work/before"
    follow install
}

expect_no_cluster() {
    sleep 5
    nas 'docker logs felt | grep -q "in no cluster"; docker exec felt test ! -e /var/lib/felt/felt.db'
}

restart_docker() {
    on 1 'systemctl restart docker'
    expect_working "Docker restarts"
}

boot_without_uplink() {
    restart_machine offline
    until_true nas 'docker exec felt leasectl status 2>&1 | grep "waits for the network"'
    switch ip link set p1 nomaster
    connect 1
    until_true fetches 1 web1
    switch ip link set p1 master switch
    expect_working "the machine boots without a network, resolves its own names without an uplink, and reconnects"
}

uninstall() {
    # A pasted block goes on after an error. While containers run, it must remove nothing.
    if (follow uninstall 'set +e') 2>/dev/null; then fail "uninstalling did not stop at the running containers"; fi
    quietly leasectl list
    # The status page's container outlasts its line in .env.
    quietly nas 'COMPOSE_PROFILES=web docker compose up -d'
    on 1 'docker ps --all --quiet --filter network=felt | xargs docker rm --force >/dev/null'
    # The kernel removes their interfaces a moment later, and then feltd counts again.
    until_true on 1 'test -z "$(ip link show master felt0)"'
    sleep 2
    follow uninstall
    kernel_state | diff "$work/before" -
    on 1 'test -z "$(docker ps --all --quiet)$(docker volume ls --quiet)$(docker plugin ls --quiet)"'
    step "uninstalling leaves no interface, route, rule, container, volume or plugin"
}

# MARK: Creating a cluster

check_rights() {
    local watcher
    nas 'docker inspect --format "{{.Name}} {{.HostConfig.Privileged}} {{range .Mounts}}{{.Source}} {{end}}" \
        $(docker compose ps --quiet)' >"$work/rights"
    [ "$(grep -c ' false ' "$work/rights")" = 5 ] || fail "not five unprivileged services: $(cat "$work/rights")"
    [ "$(awk '/docker.sock/ { print $1 }' "$work/rights" | sort | xargs)" = "/felt-names-1 /felt-network-1" ] ||
        fail "Docker's socket is in the wrong containers: $(cat "$work/rights")"
    watcher=$(nas 'docker inspect --format "{{.State.Pid}}" felt-names-1')
    on 1 "test -S /proc/$watcher/root/run/docker.sock"
    nas "docker exec felt sh -c 'test -d /proc/$watcher && test ! -e /proc/$watcher/root/run/docker.sock'"
    nas 'docker exec felt sh -c "test ! -w /proc/sys/kernel/core_pattern && cat /etc/machine-id" | cmp - /etc/machine-id'
    step "no service is privileged, and only two have Docker's socket"
}

check_alerts() {
    nas 'cp .env before.env; cat >>.env' <<'SETTINGS'
COMPOSE_PROFILES=web,alert
FELT_ALERT_RUN='curl -fsS http://127.0.0.1:8474/healthz && cat >>/var/lib/leasectl-alert/inbox'
FELT_ALERT_OPTIONS='--after 0'
SETTINGS
    page=${page%/guide/*}/reference/alerts.md follow alert
    on 2 'systemctl stop feltd'
    until_true nas 'docker compose exec -T alert grep "^Felt: shop2 is stopped" /var/lib/leasectl-alert/inbox'
    on 2 'systemctl start feltd'
    quietly nas 'docker compose rm --stop --force alert; mv before.env .env; docker compose up -d'
    expect_working "the service for alerts reports a stopped machine"
}

status_names() { # problem
    { leasectl status -o json || true; } | grep -q "\"$1\"" && fails leasectl status
}

# Ends the container `steady`, which pings machine 1.
expect_no_ping_lost() {
    on 2 'docker kill --signal INT steady >/dev/null; docker logs steady; docker rm --force steady' |
        awk -F 'seq=' '/packets transmitted/ { exit } NF == 2 { count++; last = $2 + 0 }
            END { print "         " count " of " last + 1 " pings were answered"; exit count < 10 || count != last + 1 }'
}

# Replaces the running image with the one in the page's folder.
upgrade_under_traffic() { # command that waits until the machine works
    local known before
    known=$(identity)
    before=$(nas 'docker inspect --format "{{.Image}}" felt')
    run 2 steady "ping -i 0.1 $(address_of 1 web1)"
    run 2 stream "nc -ll -p 7 -e busybox cat"
    until_true on 1 'getent hosts stream.felt.internal'
    on 1 'docker exec --detach web1 busybox sh -c "until [ -e /done ]; do echo .; busybox usleep 100000; done |
        busybox tee /sent | busybox nc stream.felt.internal 7 >/echoed; echo >/ended"'
    follow upgrade
    nas 'docker inspect --format "{{.Image}}" $(docker compose ps --quiet)' >"$work/images"
    fails grep -q "$before" "$work/images" || fail "a service still has the former image"
    "$@"
    on 1 'docker exec web1 busybox touch /done'
    until_true on 1 'docker exec web1 busybox sh -c "[ -e /ended ] && [ -s /sent ] && busybox cmp /sent /echoed"'
    expect_no_ping_lost
    on 2 'docker rm --force stream >/dev/null'
    [ "$(identity)" = "$known" ] || fail "the identity has changed"
    step "no ping was lost, a TCP connection has lasted, and the identity is the same"
}

break_services() {
    quietly nas 'docker compose stop dns'
    fails fetches 1 web2 || fail "names work without their service"
    until_true status_names names-unanswered
    quietly nas 'docker compose restart dns; docker compose stop names'
    until_true status_names names-watcher-down
    quietly nas 'docker compose restart names'
    expect_working "status fails while a service for names is down, and the page's fixes help"

    on 1 "nft 'table ip owner { chain cut { type filter hook forward priority 0; policy drop; }; }'"
    # feltd may take two minutes.
    cut_is_reported() { fails fetches 2 web1 && status_names forward-drop; }
    for _ in {1..12}; do if cut_is_reported >/dev/null 2>&1; then break; fi; done
    until_true cut_is_reported
    on 1 'nft delete table ip owner'
    expect_working "status fails while a firewall drops the containers' packets"
}

restrict_to_one_container() {
    serve 1 private
    until_true fetches 2 private
    quietly leasectl access enable
    quietly nas 'printf "allow shop2 web1.shop1 tcp/80\nallow shop1 shop2 any\n" |
        docker exec -i felt leasectl access apply - --wait'
    expect_restricted() {
        expect_working "$*"
        until_true fetches 1 private
        fails fetches 2 private || fail "a container without a rule is open"
    }
    expect_restricted "an allow rule opens only the container that it names"
}

part_create() {
    boot 1
    boot 2
    install_image
    on 1 'grep PRETTY_NAME /etc/os-release; docker --version; docker compose version; iptables --version'
    nas 'docker exec felt grep -q "The BoringSSL Authors" /usr/share/doc/felt/copyright'
    expect_no_cluster
    follow create
    start_package --join "$(grep -o 'felt1-.*' "$work/output" | tail -n 1)"
    serve 1 web1
    on 1 'iptables --list-rules FORWARD | grep -qx -- "-P FORWARD DROP"'

    # The control: the stranger's packets do arrive, if Felt lets them in.
    route_stranger
    quietly nas 'echo FELTD_ALLOW_FROM=192.168.60.254 >>.env; docker compose up -d'
    until_true stranger_reaches
    nas 'sed -i /FELTD_ALLOW_FROM/d .env'
    follow setting
    until_true fails stranger_reaches
    until_true on 1 'grep -qx FLANNEL_IPMASQ=true /run/flannel/subnet.env'
    until_true on 1 'curl --silent --fail http://127.0.0.1:8474/readyz'
    until_true on 1 'docker network inspect felt | grep -q "enable_ip_masquerade.*false"'
    until_true address_of 1 web1
    start_stranger
    expect_working "the image has created a cluster, and settings and the status page work"
    follow use
    check_rights
    check_alerts

    restart_docker
    quietly nas 'docker commit --change "LABEL former=yes" $(docker create --name former localhost/felt) localhost/felt
        docker rm former; docker compose up -d'
    expect_working "another image runs"
    upgrade_under_traffic expect_working "the image is replaced"

    local previous
    previous=$(address_of 1 web1)
    quietly leasectl move --force --wait
    until_true has_left "$previous"
    start_stranger
    expect_working "the subnet moves, and the containers follow"

    break_services
    restrict_to_one_container
    boot_without_uplink
    expect_restricted "the rule still holds"

    # Without docker.socket, dockerd replaces its socket while the containers keep running.
    printf '[Service]\nExecStart=\nExecStart=/usr/sbin/dockerd --live-restore\n' | drop_in 1 docker.service
    on 1 'sed /docker.socket/d /usr/lib/systemd/system/docker.service >/etc/systemd/system/docker.service
        systemctl daemon-reload; systemctl stop docker.socket; systemctl restart docker'
    expect_working "Docker runs with live-restore"
    on 1 'systemctl restart docker'
    serve 1 late
    until_true fetches 1 late
    expect_restricted "after another restart of Docker, a new container gets its name"
}

# MARK: Joining

part_join() {
    boot 1
    boot 2
    on 1 'for tool in iptables ip6tables; do update-alternatives --quiet --set $tool /usr/sbin/$tool-legacy; done'
    install_image
    start_package
    local token known
    token=$(on 2 'leasectl token')

    quietly nas 'echo FELTD_JOIN= >>.env; docker compose up -d'
    for wrong in '' "${token::40}"; do
        refuses 1 "echo '$wrong' | docker exec -i felt felt-setup join"
    done
    expect_no_cluster
    step "an empty variable, an empty token and half a token create no cluster"

    follow join "TOKEN=$token"
    follow join "TOKEN=$token"
    refuses 1 'docker exec felt felt-setup create'
    serve 1 web1
    start_stranger
    expect_working "the image has joined a cluster"
    on 1 'iptables-legacy --list-rules FORWARD | grep -qx -- "-P FORWARD DROP"; iptables-legacy-save | grep -q felt-
        test -z "$(nft list tables | grep -v felt)"
        test "$(docker exec felt stat -c %d:%i /run/xtables.lock)" = "$(stat -c %d:%i /run/xtables.lock)"'
    nas 'docker inspect $(docker compose ps --quiet); docker compose logs; ps -eo args' >"$work/shown"
    fails grep -qF "${token:10:30}" "$work/shown" || fail "the token is shown"
    step "Felt's rules are in iptables-legacy, and neither docker inspect nor the logs show the token"
    follow use

    restart_docker
    boot_without_uplink

    known=$(identity)
    quietly nas 'docker compose down'
    on 2 "docker exec web2 busybox wget -qO /dev/null http://$(address_of 1 web1)/hostname"
    quietly nas 'docker compose up -d'
    expect_working "the containers are recreated"

    # The line in the Containerfile, after a boot that has emptied the kernel.
    quietly nas 'docker compose down'
    restart_machine
    quietly nas "$(sed -n 's/^#   \(mkdir\)/\1/p; s/^#   podman run/docker run --detach --name alone/p; s/^#       //p' \
        "$(dirname "$0")/../../Containerfile" | sed 's/NET_ADMIN,/NET_ADMIN --cap-add /; s| felt$| localhost/felt|')"
    until_true on 2 "docker exec web2 busybox timeout 5 busybox wget -qO /dev/null http://$(address_of 1 web1)/hostname"
    quietly nas 'docker rm --force alone; docker compose up -d'
    expect_working "the Containerfile's own command runs feltd, and Compose takes its state over"
    [ "$(identity)" = "$known" ] || fail "the identity has changed"
    uninstall
}

# MARK: Mistakes

has_logged() { nas 'docker logs felt 2>&1' | grep "$1"; }
set_variables() { quietly nas "$* docker compose up -d"; }
refuses_paste() { refuses 1 "cd /srv/felt; TOKEN=$1; $(block "$page" "image paste")"; } # token
has_network() { on 1 'docker network inspect felt'; }
expect_uninstalled() {
    follow uninstall
    kernel_state | diff "$work/before" -
    on 1 'test -z "$(docker ps --all --quiet)$(docker volume ls --quiet)$(docker plugin ls --quiet)$(ls /run/felt)"'
}

# Leaves the token of the package's cluster in `foreign`.
start_beside_package() { # token
    install_on 1 "$package"
    quietly on 1 'feltd up'
    foreign=$(on 1 'leasectl token')
    refuses 1 'cd /srv/felt; docker compose run --rm host check'
    refuses_paste "$1"
    until_true has_logged "another feltd"
    refuses 1 "echo $1 | docker exec -i felt felt-setup join"
    refuses 1 'docker exec felt felt-health'
    sleep 3
    [ "$(nas 'docker inspect --format "{{.RestartCount}}" $(docker compose ps --all --quiet)' | sort -u)" = 0 ] ||
        fail "a container restarts"
    follow uninstall
    quietly on 1 'leasectl status; test -s /run/flannel/subnet.env; dpkg --purge felt'
    step "beside the package, the image waits and refuses to join, and uninstalling it spares the package"
}

use_wrong_tokens() { # token
    refuses 1 "echo $foreign | docker exec -i felt felt-setup join"
    grep -q "another cluster" "$work/refused"
    refuses_paste "${1::40}"
    until_true has_logged "Not using FELTD_JOIN.*damaged"
    until_true leasectl status
    # An early image may have stored such a token, and named the lock if the file existed.
    nas "docker exec felt sh -c 'umask 077; echo $foreign >/etc/felt/token'
        touch /run/xtables.lock; echo FELT_XTABLES_LOCK=/run/xtables.lock >.env"
    refuses_paste "$foreign"
    restart_machine
    expect_working "a member boots with a foreign token in its file and in its variable"
    quietly has_logged "Not using FELTD_JOIN.*another cluster"
    quietly has_logged "Not using the stored token.*another cluster"
    until_true on 1 'test -f /run/xtables.lock'
    step "the lock of iptables is no folder"
}

miss_key_rotation() { # token
    follow paste "TOKEN=$1"
    quietly on 1 'docker stop felt'
    quietly on 2 'old=$(leasectl key list -o name); leasectl key add --generate
        leasectl key use --force $(leasectl key list -o name | grep -v $old); leasectl key remove --force $old'
    quietly on 1 'docker start felt'
    follow join "TOKEN=$(on 2 'leasectl token')"
    until_true on 2 'leasectl status shop1 -o jsonl | grep "\"answered\":true"'
    expect_working "a member that has missed a key rotation accepts a new token, although its variable has the old one"
}

part_mistakes() {
    local token foreign known
    boot 1
    boot 2
    install_image
    expect_uninstalled
    start_package
    token=$(on 2 'leasectl token')
    start_beside_package "$token"

    set_variables "FELTD_JOIN=$foreign"
    until_true nas 'docker exec felt test -e /var/lib/felt/keys'
    expect_uninstalled
    set_variables "FELTD_VNI=7 FELTD_JOIN=$token"
    until_true has_logged contradict
    refuses 1 'docker exec felt felt-setup create'
    expect_uninstalled
    step "uninstalling works after a join that nobody has answered, and after one that was refused"

    nas 'test ! -e .env'
    follow paste "TOKEN=$token"
    until_true has_network
    on 1 'docker system prune --force' | grep -x felt >/dev/null
    until_true has_network
    serve 1 web1
    start_stranger
    expect_working "one variable joins without .env, and the network returns after a prune"
    use_wrong_tokens "$token"
    miss_key_rotation "$token"

    known=$(identity)
    follow backup
    quietly nas 'docker compose down -v'
    (follow backup 'set +e') 2>/dev/null && fail "a backup has succeeded without a container"
    follow restore
    expect_working "a backup undoes the loss of the volumes"
    [ "$(identity)" = "$known" ] || fail "the identity has changed"
    quietly leasectl leave --force --wait
    follow join "TOKEN=$(on 2 'leasectl token')"
    expect_working "a machine that has left joins again"
    uninstall

    quietly on 2 'leasectl access enable'
    follow paste "TOKEN=$(on 2 'leasectl invite' 2>&1 | grep -om 1 'felt2-[A-Za-z0-9_-]*')"
    until_true has_network
    quietly on 1 'docker restart felt'
    until_true leasectl status --all
    quietly has_logged "used up"
    quietly on 1 'docker compose --project-directory /srv/felt stop; docker network rm felt'
    expect_uninstalled
    step "a member starts with its used invitation, and uninstalling needs neither feltd nor the network"
}

# MARK: An empty resolv.conf

# Runs the health check now, and prints how often it has restarted the container since the boot.
resolver_restarts() {
    on 1 'docker exec felt felt-health >/dev/null 2>&1 || true; cat /run/felt/resolver-restarts 2>/dev/null | wc -l'
}
is_alone() { { leasectl status -o jsonl || true; } | grep '"alive":0'; }

part_resolver() {
    boot 1
    boot 2
    echo 192.168.60.2 hub.example >"$work/hosts"
    ip netns exec "$name-sw" dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/example/ \
        --addn-hosts="$work/hosts" 2>/dev/null &
    background+=($!)
    on 1 ': >/etc/resolv.conf'
    install_image
    start_package --no-discover
    follow join "TOKEN=$(on 2 'leasectl token')"
    on 2 'systemctl stop feltd'
    until_true is_alone
    [ "$(resolver_restarts)" = 0 ] || fail "the container restarts, although it needs no name"
    quietly on 2 'feltd up --public-ip hub.example'
    until_true nas 'docker exec felt leasectl members -o json | grep hub.example'
    [ "$(resolver_restarts)" = 0 ] || fail "the container restarts, although a peer answers"
    step "an empty resolv.conf restarts nothing while no name is needed, or while a peer answers"

    # As if machine 1 were behind NAT, the hub can only answer it.
    on 2 'nft "table ip router { chain out { type filter hook output priority 0; udp dport 8473 ct state new drop; }; }"
        ip address flush dev eth0; ip address add 192.168.60.9/24 dev eth0; ip route add default via 192.168.60.254'
    echo 192.168.60.9 hub.example >"$work/hosts"
    kill -HUP "${background[0]}"
    until_true is_alone
    until_true on 1 'test -s /run/felt/resolver-restarts'
    until_true is_alone
    [ "$(resolver_restarts)" = 1 ] || fail "the restarts do not back off"
    on 1 'echo nameserver 192.168.60.254 >/etc/resolv.conf'
    until_true nas 'docker exec felt grep ^nameserver /etc/resolv.conf'
    serve 1 web1
    until_true fetches 1 web2
    step "once the host has a name server, the machine finds its hub at the new address"
}

# MARK: The host's settings

part_host() {
    boot 1
    boot 2
    install_image
    start_package --backend vxlan --ipv6
    follow join "TOKEN=$(on 2 'leasectl token')"
    serve 1 web1
    start_stranger
    expect_working "the image has joined a cluster"

    # feltd must write to /proc/sys for the next two steps.
    on 1 'test "$(sysctl -n net/ipv6/conf/flannel.1/accept_ra)" = 0; sysctl -qw net.ipv4.ip_forward=0'
    expect_working "feltd forwards the containers' packets after the host has turned forwarding off"
    on 1 'test "$(sysctl -n net.ipv4.ip_forward)" = 0'
    quietly nas 'echo FELTD_IPV6=true >>.env; docker compose up -d'
    until_true on 1 'docker exec web1 busybox ping -6 -c 1 -W 2 web2.felt.internal'
    expect_working "the containers get IPv6"

    on 1 'systemctl enable --quiet firewalld'
    restart_machine
    until_true fetches 1 web1
    fails fetches 2 web1 || fail "firewalld has closed nothing"
    for _ in 1 2; do follow firewalld; done
    expect_working "firewalld passes Felt's packets after the page's commands"
    local gateways gateway
    on 1 'systemd-run --quiet busybox httpd -f -p 81 -h /etc'
    until_true on 2 'docker exec web2 busybox ping -6 -c 1 -W 2 web1.felt.internal'
    read -ra gateways < <(on 1 '. /run/flannel/subnet.env; echo "${FLANNEL_SUBNET%/*} [${FLANNEL_IPV6_SUBNET%/*}]"')
    for gateway in "${gateways[@]}"; do
        until_true on 1 "docker exec web1 busybox timeout 5 busybox wget -qO- 'http://$gateway:81/hostname'"
        refuses 2 "docker exec web2 busybox timeout 5 busybox wget -qO- 'http://$gateway:81/hostname'"
    done
    step "only the machine's own containers reach a port that firewalld keeps closed"
    uninstall
}

# MARK: Boots

# Prints a container's two addresses.
addresses_of() { # machine, container
    local program=docker format='{{with .NetworkSettings.Networks.felt}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}'
    [ "$1" = 2 ] || program=$engine
    on "$1" "$program inspect --format '$format' $2" | grep ' fd'
}
in_web1() { on 1 "$engine exec web1 busybox $1"; }
reaches() { # container, its machine
    local address addresses
    addresses=$(addresses_of "$2" "$1") || return
    for address in $addresses; do in_web1 "ping -c 1 -W 2 $address" || return; done
}

# Docker sets no forwarding policy if the host forwards already.
make_router() { on 1 'printf "net.ipv4.ip_forward=1\nnet.ipv6.conf.all.forwarding=1\n" >/etc/sysctl.d/router.conf'; }

# Starts web1, and a neighbour with a published port.
start_containers() {
    local container
    for container in web1 'published --publish 8080:80'; do
        quietly on 1 "$engine run --detach --network felt --restart always --stop-timeout 0 --cap-add NET_RAW \
            --name $container busybox /bin/busybox httpd -f -h /etc"
    done
    until_true reaches web2 2
    read -ra far < <(addresses_of 2 web2)
    count_cleartext "${far[@]}"
}

# Prints the pings that web1 has received over IPv4 and IPv6. An answer would not show a packet that only gets in.
received_pings() {
    in_web1 'cat /proc/net/snmp /proc/net/snmp6' | awk '
        $1 == "Icmp:" && column { print $column }
        $1 == "Icmp:" { for (field = 1; field <= NF; field++) if ($field == "InEchos") column = field }
        $1 == "Icmp6InEchos" { print $2 }' | xargs
}

# Pings web2 from web1, and web1 from the stranger. Prints which pings have passed.
leaks() {
    local near before after family index=0
    connect_ipv6 1
    read -ra near < <(addresses_of 1 web1)
    switch ip route replace "${near[1]}" via fd60::1
    read -ra before < <(received_pings)
    for family in 4 6; do
        cleartext $family >/dev/null
        in_web1 "ping -c 3 -i 0.3 -W 1 ${far[index]}" >/dev/null 2>&1 || true
        (($(cleartext $family) == 0)) || echo cleartext$family
        switch ping -c 3 -i 0.3 -W 1 "${near[index]}" >/dev/null || true
        read -ra after < <(received_pings)
        [ "${after[index]}" = "${before[index]}" ] || echo stranger$family
        index=$((index + 1))
    done | xargs
}

expect_guarded() {
    local found
    until_true reaches published 1
    found=$(leaks)
    [ -z "$found" ] || fail "$*: these pings have passed: $found"
    until_true in_web1 'ping -c 1 -W 2 192.168.60.254'
    until_true switch curl -sSf -m 5 --noproxy '*' http://192.168.60.1:8080/hostname
    step "$*: no cleartext and no stranger pass; a neighbour, the LAN and a published port work"
}

# The control. Docker 28 keeps strangers out by itself.
expect_unguarded() {
    local found expected='cleartext4 stranger4 cleartext6 stranger6'
    [ $engine = podman ] || (($(on 1 'docker version --format "{{.Server.Version}}"' | cut -d. -f1) < 28)) ||
        expected='cleartext4*cleartext6*'
    until_true reaches published 1
    found=$(leaks)
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $found == $expected ]] || fail "$*: only these pings have passed: $found"
    step "$*: these pings pass: $found"
}

# Felt's container stays stopped, as if it took very long to start.
boot_without_feltd() { # [offline]
    quietly on 1 "$engine stop felt"
    restart_machine "$@"
}

start_feltd() {
    quietly on 1 "$engine start felt"
    until_true reaches web2 2
}

guard() { on 1 'docker plugin ls --format "{{.Name}}"'; }
is_healthy() { on 1 'docker exec felt felt-health'; }

# Boots while a container, a member without access and the stranger each send a ping every 10 ms.
count_boot() {
    local members
    members=$(answers_to_member)
    cleartext 4 >/dev/null
    restart_machine
    expect_working "the machine boots under traffic"
    [ "$(cleartext 4)" = 0 ] || fail "pings have left in cleartext"
    [ "$(answers_to_member)" = "$members" ] || fail "pings have broken an allow rule"
}
answers_to_member() { on 2 'docker logs forbidden' | grep -c 'bytes from' || true; }

join_with_ipv6() { # backend
    boot 1
    boot 2
    make_router
    on 1 'systemctl restart systemd-sysctl; echo FELTD_IPV6=true >/srv/felt/.env'
    install_image
    start_package --backend "$1" --ipv6
    follow join "TOKEN=$(on 2 'leasectl token')"
    start_containers
    step "the image has joined a cluster, on $(on 1 'dockerd --version')"
}

part_boot() {
    join_with_ipv6 auto
    boot_without_feltd
    expect_guarded "a boot without feltd"
    on 1 'iptables --list-rules FORWARD | grep -qx -- "-P FORWARD ACCEPT"; systemctl restart docker'
    expect_guarded "a restart of Docker without feltd"
    start_feltd

    # The rules for a boot must not replace the rules that feltd has left.
    on 1 'docker stop felt >/dev/null; systemctl restart docker'
    until_true reaches web2 2
    start_feltd
    quietly on 1 'docker restart felt'
    expect_guarded "restarts of Docker and of Felt's container"

    boot_without_feltd offline
    quietly on 1 'docker start felt'
    until_true nas 'docker exec felt leasectl status 2>&1 | grep "waits for the network"'
    until_true reaches published 1
    quietly on 1 'docker stop felt'
    connect 1
    expect_guarded "a boot whose network comes late"
    start_feltd

    until_true is_healthy
    quietly on 1 "docker plugin disable $(guard)"
    refuses 1 'docker exec felt felt-health >/dev/null'
    grep -q 'felt-guard does not run' "$work/refused"
    boot_without_feltd
    expect_unguarded "a boot without the plugin"
    start_feltd
    until_true is_healthy

    quietly on 2 'leasectl access enable
        printf "allow shop2 shop1 tcp/80\nallow shop1 shop2 any\n" | leasectl access apply - --wait'
    start_stranger
    run 1 talker "ping -q -i 0.01 ${far[0]}"
    run 2 forbidden "ping -i 0.01 $(address_of 1 web1)"
    for _ in 1 2; do count_boot; done
    uninstall
}

part_upgrade() {
    local network previous
    provide former
    join_with_ipv6 vxlan
    network=$(on 1 'docker network ls --quiet --filter name=felt')
    provide current
    upgrade_under_traffic until_true is_healthy
    until_true guard_is_not ''
    [ "$(on 1 'docker network ls --quiet --filter name=felt')" = "$network" ] || fail "the network was replaced"
    boot_without_feltd
    expect_guarded "a boot without feltd after the upgrade"
    start_feltd

    previous=$(address_of 1 web1)
    quietly leasectl move --force --wait
    until_true has_left "$previous"
    until_true reaches published 1
    boot_without_feltd
    expect_guarded "a boot without feltd after a move to another subnet"

    # The owner's choice wins as soon as feltd runs.
    quietly nas 'FELTD_NO_TUNNEL_FILTER=true FELTD_NO_NAMES=true docker compose up -d'
    until_true reaches web2 2
    until_true stranger_reaches
    step "feltd removes those rules even if it has none of its own"

    previous=$(guard)
    quietly nas 'docker commit --change "LABEL later=yes" $(docker create --name later localhost/felt) localhost/felt
        docker rm later; docker compose up -d'
    until_true guard_is_not "$previous"
    step "another image replaces the plugin"

    follow backup
    quietly nas 'docker compose down --volumes'
    restart_machine
    until_true reaches published 1
    follow restore
    until_true is_healthy
    until_true reaches web2 2
    step "Docker starts although the plugin's volume is gone, and the plugin returns with a backup"

    provide former
    follow upgrade
    restart_machine
    until_true reaches web2 2
    step "the last release runs beside the plugin"
    follow 'remove guard'
    uninstall
}
# Whether there is exactly one plugin, and it has another name.
guard_is_not() { [ "$(guard | wc -l)" = 1 ] && [ "$(guard)" != "$1" ]; }

# firewalld drops packets while it reloads, so only the TCP connection spans that.
leave_trusted_zone() {
    until_true fetches 2 web1
    expect_no_ping_lost
    quietly on 1 'firewall-cmd --permanent --zone=trusted --remove-source=10.244.0.0/16'
    follow firewalld
    expect_working "the page's commands replace the zone"
    run 2 steady "ping -i 0.1 $(address_of 1 web1)"
    sleep 2
}

part_firewalld() {
    local call
    provide former
    boot 1
    boot 2
    # As on the page of 0.5.1.
    quietly on 1 'systemctl enable --now firewalld; firewall-cmd --permanent --add-port=8472-8473/udp
        firewall-cmd --permanent --zone=trusted --add-source=10.244.0.0/16; firewall-cmd --reload'
    install_image
    start_package --backend vxlan
    follow join "TOKEN=$(on 2 'leasectl token')"
    serve 1 web1
    start_stranger
    expect_working "the last release runs beside firewalld"
    on 1 'systemd-run --quiet busybox httpd -f -p 81 -h /etc'
    call="docker exec web2 busybox timeout 5 busybox wget -qO- http://$(address_of 1 web1 | cut -d. -f-3).1:81/hostname"
    until_true on 2 "$call"

    provide current
    upgrade_under_traffic leave_trusted_zone
    refuses 2 "$call"
    restart_machine
    expect_working "the host's own port is closed now, and the machine boots"
}

prepare_podman() {
    engine=podman
    boot 1
    boot 2
    make_router
    # A machine under systemd-nspawn may lack cgroup controllers, and cannot raise its limits.
    on 1 'cat >/etc/containers/containers.conf' <<END
[containers]
pids_limit = 0
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
END
    start_docker 2
    start_package --backend vxlan --ipv6
    quietly on 1 'tar -C /usr -c bin/busybox | podman import - busybox'
}

part_podman_upgrade() {
    local settings
    provide former
    prepare_podman
    settings="export FELTD_IPV6=true FELTD_JOIN=$(on 2 'leasectl token')"
    # The last release has no unit.
    quietly nas "$settings; mkdir -p /run/felt /run/flannel; $(block "$page" "image podman" | grep -v guard)"
    until_true on 1 'grep IPV6 /run/flannel/subnet.env'
    follow 'podman network'
    start_containers
    run 2 steady "ping -i 0.1 $(addresses_of 1 web1 | cut -d' ' -f1)"
    provide current
    follow podman "$settings"
    until_true on 1 "podman exec felt leasectl status && podman exec felt leasectl --version |
        grep -xF '$(on 2 'leasectl --version')'"
    expect_no_ping_lost
    quietly on 1 'podman update --restart no felt'
    boot_without_feltd
    expect_guarded "a boot without feltd after the upgrade"
    start_feltd
}

part_podman() {
    prepare_podman
    follow podman "export FELTD_IPV6=true FELTD_JOIN=$(on 2 'leasectl token')"
    until_true on 1 'grep IPV6 /run/flannel/subnet.env'
    follow 'podman network'
    start_containers
    restart_machine
    until_true reaches web2 2
    step "the image has joined a cluster and boots, on $(on 1 'podman --version')"

    quietly on 1 'podman update --restart no felt'
    boot_without_feltd
    expect_guarded "a boot without feltd"
    start_feltd

    follow 'podman remove guard'
    boot_without_feltd
    expect_unguarded "a boot without the unit"
}

# MARK: The default

# The image creates a cluster as on the page, and the package joins it. Then the containers fetch each other's files.
capture_new_cluster() {
    follow create
    start_package --join "$(grep -o 'felt1-.*' "$work/output" | tail -n 1)"
    serve 1 web1
    until_true leasectl status --all --strict
    capture fetch_both_ways
}
fetch_both_ways() { fetches 1 web2 && fetches 2 web1; }

part_default() {
    local request='GET /hostname|HTTP/1'
    boot 1
    boot 2
    install_image
    capture_new_cluster
    fails nas 'grep -is backend .env' || fail "the page names a backend"
    fails capture_shows "$request" || fail "the switch can read the containers' requests"
    step "without a setting, the switch reads none of the containers' bytes"

    uninstall
    quietly on 2 'docker rm --force web2; docker network rm felt; dpkg --purge felt'
    nas 'echo FELTD_BACKEND=vxlan >>.env'
    capture_new_cluster
    capture_shows "$request" || fail "the capture does not work"
    step "with VXLAN, it reads them"
}

# MARK: NAT

part_nat() {
    boot 1 offline
    boot 2 offline
    connect_through_nat
    # Many hosts filter strictly, which feltd must undo for its own tunnels.
    on 1 'sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=1'
    install_image
    start_package --backend auto
    count_cleartext "$(address_of 2 web2)"
    follow join "TOKEN=$(on 2 'leasectl token')"
    serve 1 web1
    start_stranger
    expect_working "auto connects the containers through NAT"
    [ "$(cleartext 4)" = 0 ] || fail "the router has seen cleartext"
    on 1 'test "$(sysctl -n net/ipv4/conf/flannel.1/rp_filter)" = 2'

    quietly nas 'echo FELTD_REQUIRE_ENCRYPTION=true >>.env; docker compose up -d'
    expect_working "the machine requires encryption"
    run 1 talker "ping -q -i 0.01 $(address_of 2 web2)"
    restart_machine
    expect_working "it boots"
    [ "$(cleartext 4)" = 0 ] || fail "the router has seen cleartext"
    uninstall
}

"part_$part"
