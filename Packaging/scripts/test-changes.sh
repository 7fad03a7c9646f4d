#!/bin/bash
# Changes the settings of working machines under systemd: test-changes.sh PACKAGE. feltd up must take back a change that
# does harm, and no other. Then a running machine moves to another cluster. Needs what machines.sh needs.
# shellcheck disable=SC2016  # The machines expand these.
set -euo pipefail
package=$(readlink -f "$1")
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

pods_meet() { until_true ip netns exec "$name-pod$1" ping -c 1 -W 1 "$(pod_address "$2")"; }
stored() { on "$1" 'cat /etc/felt/*'; }
fails_with() { # machine, command, and a pattern for all that it prints
    local status=0
    on "$1" "$2" >"$work/said" 2>&1 || status=$?
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $status == 1 && $(<"$work/said") == $3 ]] || { echo "$2: status $status" && cat "$work/said" && exit 1; } >&2
}
# Runs a command before each start of feltd, or none.
before_start() { # machine, command
    printf '[Service]\nTimeoutStartSec=%s\nExecStartPre=+/bin/sh -c "%s"\n' "${3:-20}" "${2:-true}" | drop_in "$1" feltd.service
}

for machine in 1 2 3; do
    boot "$machine"
    install_on "$machine" "$package"
done
on 1 'feltd up' | on 2 'feltd up --join - >/dev/null'
on 3 'feltd up --network 10.99.0.0/16 >/dev/null'
for machine in 1 2 3; do add_pod "$machine"; done
pods_meet 2 1

before=$(stored 1)
on 1 'nft "table inet owner { chain in { type filter hook input priority 0; udp dport 9473 drop; }; }"'
fails_with 1 'script -qec "feltd up --bind :9473" /dev/null' '*waiting*UDP port 9473*Took back --bind:*To insist*'
[ "$(stored 1)" = "$before" ]
pods_meet 2 1
step "a port that the firewall blocks is taken back, and a terminal shows what the command waits for"

fails_with 1 'feltd up --bind :80' '*permission denied*Took back --bind:*'
fails_with 1 'timeout --preserve-status --signal INT 8 feltd up --bind :9473' '*interrupted*Took back --bind:*'
fails_with 1 'timeout --preserve-status --signal HUP 8 feltd up --bind :9473' '*Took back --bind:*'
[ "$(stored 1)" = "$before" ]
on 1 'feltd up >/dev/null'
step "so is a port that feltd refuses, and after Ctrl-C or a dropped connection"

# The journal has feltd's last refusal.
before_start 1 'test -e /run/slow || { touch /run/slow; sleep 30; }' 5
on 1 'feltd up --mtu 1400 >/dev/null; test -e /run/slow; grep -q mtu /etc/felt/feltd.json'
before_start 1
step "a start that takes longer than systemd waits is no refusal"

ip -n "$name-2" address flush dev eth0
fails_with 2 'feltd up --metered' '*waits for the network*feltd keeps trying*'
connect 2
until_true on 2 'leasectl status -o json | grep "\"metered\": true"'
pods_meet 2 1
on 2 'feltd up --metered=false >/dev/null'
step "a setting stays although the address was away"

on 1 'echo "table inet outage { chain in { type filter hook input priority 0; udp dport 8473 drop; }; }" >/root/outage'
before_start 1 'nft -f /root/outage'
fails_with 1 'feltd up --mtu 1300' '*Kept --mtu: the previous settings work no better*'
before_start 1
on 1 'nft delete table inet outage; grep -q 1300 /etc/felt/feltd.json; grep -q MTU=1300 /run/flannel/subnet.env'
pods_meet 2 1
step "a setting returns if the only peer falls silent just then"

on 1 'mkdir /root/bin; cat >/root/bin/systemctl; chmod +x /root/bin/systemctl' <<'HANGING'
#!/bin/sh
[ "$1" != stop ] || exec sleep 60
exec /usr/bin/systemctl "$@"
HANGING
fails_with 1 'PATH=/root/bin:$PATH feltd up --no-relay' '*stop feltd.service` did not end within 30 s*Kept --no-relay*'
on 1 'grep -q relay /etc/felt/feltd.json; feltd up >/dev/null'
pods_meet 2 1
step "a systemctl that hangs is named, and so is the setting that stays"

on 2 ': >/etc/felt/token; sync'
power_off 2
boot 2
until_true on 2 'leasectl status'
add_pod 2
pods_meet 2 1
on 1 'leasectl token' | on 2 'feltd up --join - >/dev/null; grep -q felt1- /etc/felt/token'
step "a member starts although a power cut has emptied its token file"

token=$(on 3 'leasectl token')
fails_with 2 "echo $token | feltd up --join -" '*another cluster*feltd was not restarted'
ip netns delete "$name-pod2"
ip -n "$name-2" link delete cni0
on 2 "leasectl leave --wait --force; echo $token | feltd up --join - >/dev/null"
add_pod 2
pods_meet 2 3
on 1 '! leasectl list | grep shop2'
step "a running machine leaves, and joins another cluster"
