#!/bin/bash
# Follows Documentation/guide/kubernetes.md on Debian machines. 1 is a node with the control plane, and 2 and 3 are further
# nodes. 4 has the package and Docker.
#
# Usage: test-kubernetes.sh PACKAGE IMAGE_FOLDER PROGRAMS new|boot|flannel|unanswered|keys|upgrade
#   IMAGE_FOLDER  what image.sh has written
#   PROGRAMS      a folder with etcd and the programs of Kubernetes
# The part `upgrade` starts with the image and the manifest in the folder FELT_FORMER_IMAGE.
# Needs what machines.sh needs, and the CNI plugins in /usr/lib/cni.
# shellcheck disable=SC2016  # The machines expand these.
set -euo pipefail
package=$(readlink -f "$1") files=$(readlink -f "$2") programs=$(readlink -f "$3") part=$4
first_files=$files
[ "$part" != upgrade ] || first_files=$(readlink -f "$FELT_FORMER_IMAGE")
top=$(readlink -f "$(dirname "$0")/../..")
page=$top/Documentation/guide/kubernetes.md
pod_cidr=$(grep -oP -- '--pod-network-cidr=\K[0-9./]+' "$page" || true)
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"
# shellcheck source=Packaging/scripts/image-machines.sh
. "$(dirname "$0")/image-machines.sh"

admin() { on 1 "cd /srv/lab; export PATH=\$PATH:/opt/kubernetes KUBECONFIG=/srv/lab/kubeconfig; $1"; }
kubectl() { admin "kubectl --request-timeout=60s $*"; }
follow() { quietly admin "${2:-}"$'\n'"$(block "$page" "kubernetes $1")"; } # label, [variables]
show_logs() {
    kubectl get pods --all-namespaces -o wide
    kubectl get events --all-namespaces --field-selector type=Warning
    kubectl -n kube-system logs -l app --all-containers --prefix --tail 15
    on 1 'journalctl -u kubernetes -n 20'
}

# MARK: The machines

# busybox is the pods' only image, and also holds their namespaces.
make_pod_image() {
    on 4 'systemctl start docker; tar -C /usr -c bin/busybox |
        docker import --change "CMD [\"/bin/busybox\", \"sleep\", \"inf\"]" - pause:1 >/dev/null
        docker save pause:1' >"$work/lab/pause.tar"
}

share() { # machine, folder, its place there
    mkdir -p "$work/$1$3"
    attach --bind "$2" "$work/$1$3"
}

make_node() { # machine
    make_disk "$1"
    # podman has left its network there.
    rm -f "$work/$1"/etc/cni/net.d/*
    share "$1" "$work/lab" /srv/lab
    share "$1" "$first_files" /srv/image
    share "$1" "$files" /srv/current
    share "$1" "$programs" /opt/kubernetes
    share "$1" /usr/lib/cni /usr/lib/cni
}

# The kubelet needs the cgroup controllers, which this machine may have in hierarchies of version 1.
mount_controllers() {
    [ "$(stat --file-system --format %T /sys/fs/cgroup)" = tmpfs ] || return 0
    echo 'mount -t tmpfs cgroups /sys/fs/cgroup'
    awk '$3 == "cgroup" { print "mkdir " $2 "; mount -t cgroup -o " $4 " cgroup " $2 }' /proc/mounts
}

# The pods' groups there outlast the machines. The kernel refuses to remove a group that is in use.
trap 'finish; rmdir /sys/fs/cgroup/*/k8s.io/{*/,} 2>/dev/null' EXIT

start_node() { # machine, [command that runs before Kubernetes]
    local role=''
    [ "$1" != 1 ] || role=control
    boot "$1"
    on "$1" 'cat >/run/node.sh; systemd-run --quiet --unit kubernetes -p Delegate=yes unshare --mount sh -eu /run/node.sh' <<END
$(mount_controllers)
ln -s null /dev/kmsg
${2:-}
sysctl -qw net.ipv4.ip_forward=1
export PATH=\$PATH:/opt/kubernetes CNI_FOLDER=/etc/cni/net.d SNAPSHOTTER=overlayfs IMAGE=/srv/image/felt-image.tar
export POD_CIDR=$pod_cidr
exec /srv/lab/start-kubernetes /srv/lab shop$1 192.168.60.1 $role
END
}

reboot_node() { # machine
    power_off "$1"
    start_node "$1"
}

# MARK: Pods

start_pod() { # machine
    until_true kubectl wait node "shop$1" --for=condition=Ready --timeout=20s
    quietly kubectl apply -f - <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web$1}
spec:
  selector: {matchLabels: {app: web$1}}
  template:
    metadata: {labels: {app: web$1}}
    spec:
      nodeSelector: {kubernetes.io/hostname: shop$1}
      dnsPolicy: Default
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: pause:1
          command: [/bin/busybox, sh, -c, "httpd -h /etc; nc -ll -p 7 -e /bin/busybox cat"]
          ports: [{containerPort: 80, hostPort: 8080}]
END
}
in_pod() { kubectl exec "web$1-0" -- /bin/busybox sh -c "'$2'"; }
fetches() { in_pod "$1" "timeout 5 busybox wget -qO- http://$2/hostname" | grep .; }
expect_connected() { # two machines
    until_true fetches "$1" "web$2-0.felt.internal"
    until_true fetches "$2" "web$1-0.felt.internal"
}
fetches_by_address() { fetches "$1" "$(kubectl get pod "web$2-0" -o 'jsonpath={.status.podIP}')" | grep -x "web$2-0"; }
host_port_answers() { ip netns exec "$name-sw" curl -sSf -m 5 --noproxy '*' "http://192.168.60.$1:8080/hostname"; }
felt_pod() { kubectl -n kube-system get pod -l app=felt --field-selector "spec.nodeName=shop$1" -o "${2:-name}"; }
log_has() { kubectl -n kube-system logs "$(felt_pod "$1")" | grep -E "$2"; } # machine, regular expression
felt_is_ready() { kubectl -n kube-system wait pod -l app=felt --field-selector "spec.nodeName=shop$1" --for=condition=Ready; }

leftovers() { # machine
    on "$1" 'ip -oneline link | cut -d: -f2 | cut -d@ -f1; ip route show table all | grep -v fe80; ip rule
        { nft list tables; iptables-save; ps -eo comm; } | grep -v KUBE- | grep -E "felt|flannel|10\.244|leasectl|dnsmasq" || true
        find /var/lib/*felt /run/felt /run/flannel /etc/cni/net.d -mindepth 1 2>/dev/null || true' | sort
}

restart_felt() {
    quietly kubectl -n kube-system rollout restart daemonset/felt
    quietly admin 'kubectl -n kube-system rollout status daemonset/felt --timeout=5m'
}

update_under_traffic() { # command that updates Felt's pods
    local stream
    for machine in 1 3; do in_pod $machine 'rm -f /done /sent /echoed'; done
    in_pod 1 'until [ -e /done ]; do echo .; usleep 100000; done | tee /sent | nc web2-0.felt.internal 7 >/echoed' &
    stream=$!
    in_pod 3 'until [ -e /done ]; do wget -qO- http://10.96.0.80/hostname || echo failed; usleep 200000; done' \
        >"$work/requests" &
    background=("$stream" $!)
    until_true in_pod 1 'test -s /echoed'
    "$@"
    kill -0 $stream
    for machine in 1 3; do in_pod $machine 'touch /done'; done
    wait "${background[@]}"
    background=()
    in_pod 1 'cmp /sent /echoed'
    [ "$(sort -u "$work/requests")" = web2-0 ] || fail "a request has failed: $(sort "$work/requests" | uniq -c)"
    step "a rolling update loses neither a lasting connection nor one of $(wc -l <"$work/requests") new ones"
}

# No program provides the load balancer, but kube-proxy handles its address all the same.
add_load_balancer() {
    quietly kubectl expose pod web2-0 --name balanced --port 80 --type LoadBalancer \
        --overrides "'"'{"spec": {"externalTrafficPolicy": "Local"}}'"'"
    quietly kubectl patch service balanced --subresource status \
        --patch "'"'{"status": {"loadBalancer": {"ingress": [{"ip": "192.168.60.80"}]}}}'"'"
}

# MARK: A new cluster

test_new() {
    start_node 2
    until_true kubectl get node shop2
    leftovers 1 >"$work/before"
    follow install NODES=192.168.60.2
    for machine in 1 2; do start_pod $machine; done
    expect_connected 1 2
    step "the nodes start at once and form one cluster, and pods fetch each other by name"
    kubectl -n kube-system get pods -o json >"$work/pods"
    fails grep -E '"privileged": true|serviceaccount|preStop' "$work/pods" || fail "a pod has too many rights, or a hook"

    start_node 3
    until_true kubectl get node shop3
    start_pod 3
    expect_connected 1 3
    step "a later node joins"

    quietly kubectl expose pod web2-0 --port 80 --cluster-ip 10.96.0.80
    for machine in 1 2 3; do until_true fetches $machine 10.96.0.80; done
    step "a Service answers on all nodes"

    add_load_balancer
    for machine in 1 2 3; do until_true fetches $machine 192.168.60.80; done
    step "pods on all nodes reach a load balancer with externalTrafficPolicy Local"

    follow token
    token=$(<"$work/output")
    install_on 4 "$package"
    quietly on 4 'feltd up --join -; leasectl network docker
        docker run --detach --network felt --name db pause:1 /bin/busybox httpd -f -h /etc' <<<"$token"
    until_true fetches 1 db.felt.internal
    until_true on 4 'docker exec db /bin/busybox timeout 5 busybox wget -qO- http://web3-0.felt.internal/hostname'
    until_true on 4 'leasectl status --all --strict'
    step "pods and Docker's containers on a machine with the package reach each other"

    update_under_traffic restart_felt
    fails log_has 1 'flannel|br_netfilter' || fail "a healthy node has a warning"

    subnet=$(on 3 'cat /run/felt/subnet.env')
    power_off 2
    power_off 3
    start_node 3
    until_true on 3 'test -s /run/felt/subnet.env'
    expect_connected 1 3
    for machine in 1 3; do until_true felt_is_ready $machine; done
    [ "$(on 3 'cat /run/felt/subnet.env')" = "$subnet" ] || fail "the subnet has changed"
    step "a node reboots and gets ready while the named node is off"

    until_true on 4 'leasectl members | grep "shop2.*unreachable"'
    follow forget NODE=shop2
    until_true on 4 '! leasectl list | grep shop2'
    step "forgetting a node that is gone frees its subnet"

    follow remove NODE=shop1
    leftovers 1 | diff "$work/before" -
    until_true on 4 'leasectl members -o jsonl | grep shop1 | grep departed'
    until_true fetches 3 db.felt.internal
    step "removing Felt from a node frees its subnet, and leaves no interface, route, rule, process or file"
}

# MARK: A boot

# Prints the subnet's first addresses for pods, of both families.
first_addresses() { # machine
    on "$1" 'sed -n "s|^FLANNEL.*_SUBNET=\(.*\)1/.*|\12 \13|p" /run/felt/subnet.env' | xargs
}
talker_reaches() { kubectl logs --since 5s talker | grep "bytes from $1"; }
# Whether the node's pods have failed to start, or have started.
has_settled() {
    kubectl get events | grep 'sandbox.*/run/felt/subnet.env: no such file' || on 2 'ip link show master cni0 | grep .'
}

test_boot() {
    local far near address gateway
    start_node 2
    until_true kubectl get node shop2
    follow install NODES=192.168.60.1
    configure '"FELTD_IPV6": "true"'
    quietly kubectl -n kube-system rollout restart daemonset/felt
    quietly admin 'kubectl -n kube-system rollout status daemonset/felt --timeout=5m'
    for machine in 1 2; do until_true on $machine 'grep fd /etc/cni/net.d/10-felt.conflist'; done
    for machine in 1 2; do start_pod $machine; done
    expect_connected 1 2
    read -ra far < <(in_pod 1 'ip -o address show dev eth0 scope global' | grep -oP 'inet6? \K[^/]+' | xargs)
    read -ra near < <(first_addresses 2)
    quietly kubectl run talker --image pause:1 --overrides "'"'{"spec": {"nodeName": "shop2"}}'"'" --command -- \
        /bin/busybox sh -c "'ping -i 0.2 ${far[0]} & ping -i 0.2 ${far[1]}'"
    for address in "${far[@]}"; do until_true talker_reaches "$address"; done
    count_cleartext "${far[@]}"
    step "pods reach each other over IPv4 and IPv6"

    # A folder in place of this file keeps only Felt's pod from starting.
    power_off 2
    start_node 2 'mkdir /run/xtables.lock; sysctl -qw net.ipv6.conf.all.forwarding=1'
    connect_ipv6 2
    until_true has_settled
    for address in "${near[@]}"; do
        if [[ $address == *:* ]]; then gateway=fd60::2; else gateway=192.168.60.2; fi
        switch ip route replace "$address" via $gateway
        fails switch ping -c 3 -W 1 "$address" >/dev/null || echo "a stranger has reached $address"
    done >"$work/leaks"
    for family in 4 6; do
        [ "$(cleartext $family)" = 0 ] || echo "IPv$family has left in cleartext"
    done >>"$work/leaks"
    [ ! -s "$work/leaks" ] || fail "$(<"$work/leaks")"
    step "while Felt's pod is late at a boot, pods wait: no cleartext and no stranger pass"

    on 2 'rmdir /run/xtables.lock'
    until_true on 2 'test -s /run/felt/subnet.env'
    expect_connected 1 2
    for address in "${far[@]}"; do until_true talker_reaches "$address"; done
    [ "$(cleartext 4) $(cleartext 6)" = "0 0" ] || fail "the pods have started before Felt's routes"
    step "they start once feltd runs"

    on 2 'rm /etc/cni/net.d/10-felt.conflist'
    until_true on 2 'test -s /etc/cni/net.d/10-felt.conflist'
    quietly kubectl -n kube-system delete daemonset felt --cascade=foreground
    quietly kubectl delete pod web2-0
    until_true fetches_by_address 1 2
    step "a deleted CNI file returns, and until the next boot, new pods do not need Felt's pod"
}

# MARK: A cluster with flannel

# Makes the interface, routes, rules and CNI file that flannel's manifest would. Node N has 10.244.10N.0/24.
imitate_flannel() { # machine, the other machine
    on "$1" 'mkdir -p /etc/cni/net.d; cat >/etc/cni/net.d/10-flannel.conflist' <<END
{"name": "cbr0", "cniVersion": "0.3.1", "plugins": [
    {"type": "bridge", "isDefaultGateway": true, "mtu": 1450, "ipam": {"type": "host-local", "subnet": "10.244.10$1.0/24"}},
    {"type": "portmap", "capabilities": {"portMappings": true}}]}
END
    on "$1" "ip link add flannel.1 up address 02:00:00:00:01:0$1 type vxlan id 1 dev eth0 dstport 8472 nolearning
        ip address add 10.244.10$1.0/32 dev flannel.1
        ip neighbour add 10.244.10$2.0 lladdr 02:00:00:00:01:0$2 dev flannel.1
        bridge fdb add 02:00:00:00:01:0$2 dev flannel.1 dst 192.168.60.$2
        ip route add 10.244.10$2.0/24 via 10.244.10$2.0 dev flannel.1 onlink
        iptables-restore --noflush" <<END
*nat
:FLANNEL-POSTRTG -
-A POSTROUTING -j FLANNEL-POSTRTG
-A FLANNEL-POSTRTG -s 10.244.10$1.0/24 -d 10.244.0.0/16 -j RETURN
-A FLANNEL-POSTRTG -s 10.244.0.0/16 -d 10.244.10$1.0/24 -j RETURN
-A FLANNEL-POSTRTG ! -s 10.244.0.0/16 -d 10.244.10$1.0/24 -j RETURN
-A FLANNEL-POSTRTG -s 10.244.0.0/16 ! -d 224.0.0.0/4 -j MASQUERADE
-A FLANNEL-POSTRTG ! -s 10.244.0.0/16 -d 10.244.0.0/16 -j MASQUERADE
COMMIT
END
}

test_flannel() {
    start_node 2
    until_true kubectl get node shop2
    kubectl create namespace kube-flannel --dry-run=client -o yaml >"$work/lab/kube-flannel.yml"
    quietly kubectl apply -f kube-flannel.yml
    imitate_flannel 1 2
    imitate_flannel 2 1
    for machine in 1 2; do start_pod $machine; done
    until_true fetches_by_address 1 2
    quietly kubectl expose pod web2-0 --port 80 --cluster-ip 10.96.0.80
    step "pods reach each other through flannel's interface"

    follow 'delete flannel'
    for machine in 1 2; do on $machine "$(block "$page" 'kubernetes delete file')"; done
    follow install NODES=192.168.60.2
    for machine in 1 2; do until_true log_has $machine 'Move from flannel'; done
    fetches_by_address 1 2 >/dev/null
    step "until the first reboot, the pods stay connected, and Felt's log leads to the page"

    for machine in 2 1; do reboot_node $machine; done
    # The kubelet delays a container that has crashed before the reboot.
    for machine in 2 1; do until_true on $machine 'test -s /run/felt/subnet.env'; done
    expect_connected 1 2
    for machine in 1 2; do
        until_true fetches $machine 10.96.0.80
        until_true host_port_answers $machine
        fails log_has $machine flannel || fail "flannel's traces have outlasted the reboot"
    done
    step "after the reboots, names, a Service and hostPort work"
}

# MARK: Nodes that get no answer

set_key() { kubectl -n kube-system patch secret felt --patch "'{\"data\": {\"key\": \"$1\"}}'"; } # in base64
configure() { quietly kubectl -n kube-system patch configmap felt --patch "'{\"data\": {$1}}'"; }
has_restarted() { [ "$(felt_pod "$1" 'jsonpath={..containerStatuses[?\(@.name==\"feltd\"\)].restartCount}')" -gt 0 ]; }
expect_waiting() { # machine
    until_true log_has "$1" 'UDP port 8473.*Secret.*FELTD_JOIN_TIMEOUT'
    [ ! -e "$work/$1/var/lib/kube-felt/cluster" ] || fail "node $1 has created a cluster"
    fails kubectl wait node "shop$1" --for=condition=Ready --timeout=1s 2>/dev/null || fail "node $1 is Ready"
}

test_unanswered() {
    local key deadline
    follow install NODES=192.168.60.99
    expect_waiting 1
    configure '"FELTD_JOIN_TIMEOUT": "5s"'
    quietly kubectl -n kube-system rollout restart daemonset/felt
    start_pod 1
    configure '"FELTD_JOIN_TIMEOUT": null, "FELTD_JOIN": "192.168.60.1"'
    step "a cluster in which no node is named waits, until the ConfigMap sets FELTD_JOIN_TIMEOUT"

    start_node 2 'iptables -A INPUT -p udp --dport 8473 -j DROP'
    expect_waiting 2
    key=$(kubectl -n kube-system get secret felt -o 'jsonpath={.data.key}')
    quietly set_key "$(head -c 32 /dev/urandom | base64 | base64)"
    start_node 3 'sysctl -qw net.bridge.bridge-nf-call-iptables=0'
    expect_waiting 3
    quietly set_key "$key"
    quietly log_has 3 br_netfilter
    step "a node with a closed port and a node with another key wait, and their logs name the causes"

    deadline=$((SECONDS + 720))
    until has_restarted 2 && has_restarted 3; do
        ((SECONDS < deadline)) || fail "a waiting feltd has not been restarted"
        sleep 10
    done
    expect_waiting 2
    on 2 'iptables -D INPUT -p udp --dport 8473 -j DROP'
    for machine in 2 3; do start_pod $machine; done
    for machine in 2 3; do expect_connected 1 $machine; done
    step "after ten minutes they have created no cluster, and join with an open port and the right key"
}

# MARK: Keys

leasectl() { kubectl -n kube-system exec "$(felt_pod "$1")" -- leasectl "${@:2}"; } # machine, arguments
has_only_key() { [ "$(leasectl "$1" key list -o name 2>/dev/null)" = "$2" ]; } # machine, the key's ID
ignores_key() { { leasectl "$1" status -o jsonl 2>/dev/null || true; } | grep key-file-ignored; } # machine

test_keys() {
    local old new subnet
    start_node 2
    until_true kubectl get node shop2
    follow install NODES=192.168.60.1
    for machine in 1 2; do start_pod $machine; done
    expect_connected 1 2
    old=$(leasectl 1 key list -o name)
    quietly set_key "$(head -c 32 /dev/urandom | base64 | base64)"
    restart_felt
    for machine in 1 2; do
        until_true ignores_key $machine
        has_only_key $machine "$old" || fail "the Secret has changed the keys of node $machine"
    done
    expect_connected 1 2
    step "another key in the Secret changes nothing, and status says so"

    subnet=$(on 2 'cat /run/felt/subnet.env')
    power_off 2
    new=$(leasectl 1 key add --generate -o name)
    quietly leasectl 1 key use "$new" --force
    quietly leasectl 1 key remove "$old" --force
    follow renew "MEMBER=$(felt_pod 1)"
    start_node 2
    until_true ignores_key 2
    has_only_key 2 "$old" || fail "the Secret has changed the keys of node 2"
    follow return "MEMBER=$(felt_pod 1) NODE=shop2"
    until_true has_only_key 2 "$new"
    expect_connected 1 2
    [ "$(on 2 'cat /run/felt/subnet.env')" = "$subnet" ] || fail "the subnet has changed"
    step "a node that has missed a rotation returns with a token, and keeps its subnet"

    follow renew "MEMBER=$(felt_pod 1)"
    restart_felt
    start_node 3
    until_true kubectl get node shop3
    start_pod 3
    expect_connected 2 3
    for machine in 1 2 3; do fails ignores_key $machine || fail "node $machine still warns"; done
    step "without the token it stays a member, and the renewed Secret admits a new node"
}

# MARK: An upgrade

# Both manifests name localhost/felt, so applying the new one restarts no pod.
change_image() { # its folder on the nodes
    for machine in 1 2 3; do
        quietly on $machine "PATH=\$PATH:/opt/kubernetes
            ctr --namespace k8s.io images import --snapshotter overlayfs $1/felt-image.tar"
    done
    quietly kubectl apply -f "$1/kube-felt.yaml"
    restart_felt
}

versions() { for machine in 1 2 3; do leasectl $machine --version; done | sort -u; }
is_pinned() { leasectl "$1" list shop2 -o jsonl | grep static; } # machine that is asked

stored() {
    for machine in 1 2 3; do
        on $machine 'sha256sum /var/lib/kube-felt/identity; grep SUBNET /run/felt/subnet.env'
        leasectl $machine key list -o name
        leasectl $machine device -o name
        leasectl $machine list -o jsonl | grep -c static
        leasectl $machine events -o jsonl | sed -n 1p | grep -oE '"(kind|node|subnet)":"[^"]*"' | sort
    done
}

expect_whole() { # message
    stored | diff "$work/stored" -
    for machine in 1 2 3; do quietly leasectl $machine db check; done
    for machine in 2 3; do expect_connected 1 $machine; done
    until_true leasectl 1 status --all
    step "$*"
}

test_upgrade() {
    local former_version
    for machine in 2 3; do
        start_node $machine
        until_true kubectl get node shop$machine
    done
    follow install NODES=192.168.60.1
    for machine in 1 2 3; do start_pod $machine; done
    for machine in 2 3; do expect_connected 1 $machine; done
    quietly kubectl expose pod web2-0 --port 80 --cluster-ip 10.96.0.80
    until_true fetches 3 10.96.0.80
    quietly leasectl 2 reserve self "$(on 2 'sed -n "s|^FLANNEL_SUBNET=\(.*\)1/|\10/|p" /run/felt/subnet.env')" --wait
    quietly leasectl 2 device add printer 192.168.60.254 tcp/9100
    for machine in 1 3; do until_true is_pinned $machine; done
    stored >"$work/stored"
    former_version=$(versions)
    step "$former_version runs on three nodes"

    update_under_traffic change_image /srv/current
    [ "$(versions)" = "$(dpkg-deb --field "$package" Version)" ] || fail "the nodes run $(versions)"
    expect_whole "the upgrade keeps identities, subnets, keys, events, the reservation and the device"

    quietly kubectl run late --image pause:1 --overrides "'"'{"spec": {"nodeName": "shop2"}}'"'" --command -- \
        /bin/busybox httpd -f -h /etc
    until_true fetches 1 late.felt.internal
    [ "$(kubectl get pods web2-0 late -o 'jsonpath={..podIP}' | xargs -n 1 | sort -u | wc -l)" = 2 ] ||
        fail "two pods have one address"
    step "a new pod gets an address of its own"

    update_under_traffic change_image /srv/image
    [ "$(versions)" = "$former_version" ] || fail "the nodes run $(versions)"
    expect_whole "the nodes go back"
}

mkdir "$work/lab"
cp "$first_files/kube-felt.yaml" "$top/Integration/Containers/start-kubernetes" "$work/lab"
make_disk 4
boot 4
make_pod_image
for machine in 1 2 3; do make_node $machine; done
start_node 1
until_true test -e "$work/lab/ready"
until_true kubectl get node shop1
step "Kubernetes runs"
"test_$part"
