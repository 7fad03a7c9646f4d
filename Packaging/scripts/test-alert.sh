#!/bin/bash
# Follows the alerts in Documentation/guide/monitoring.md, against servers on the machine itself: test-alert.sh PACKAGE.
# shellcheck disable=SC2016  # The machines expand these.
set -euo pipefail
guide=$(dirname "$0")/../../Documentation/guide
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

labelled() { sed -n "/<!-- run: $1 -->/,/^\`\`\`\$/p" "$guide/$2" | sed '1,2d; $d'; } # label, page
block() { labelled "alert $1" monitoring.md; }
configure() { on 1 'cat >/etc/felt/alert.env'; }
received() { on 1 "grep -q '$2' /srv/$1"; }
start_inbox() {
    on 1 'systemd-run --quiet --unit inbox -p StandardError=null --working-directory /srv python3 inbox.py inbox.pem'
    until_true on 1 'ss -ltn | grep :465'
}

for machine in 1 2; do
    boot $machine
    install_on $machine "$1"
done
on 1 'feltd up' | on 2 'feltd up --join - >/dev/null'
hosts='ntfy.sh chat.example.com mail.example.com hc-ping.com'
cp "$(dirname "$0")/inbox.py" "$work/1/srv"
on 1 "cd /srv; echo 127.0.0.1 $hosts >>/etc/hosts
    openssl req -x509 -newkey ed25519 -nodes -subj /CN=inbox -addext subjectAltName=DNS:${hosts// /,DNS:} \
        -keyout inbox.pem -out inbox.crt 2>/dev/null
    tee -a inbox.pem <inbox.crt >>/etc/ssl/certs/ca-certificates.crt"
start_inbox

on 1 "$(block ntfy)"
on 1 "$(block ntfy)"
on 1 'test "$(stat -c %a /etc/felt/alert.env)" = 600'
received ntfy.sh '^Felt: test from shop1'
until_true on 1 'test -s /var/lib/leasectl-alert/alerts.json'
on 1 'test "$(ps -o uid= -p "$(systemctl show --value -p MainPID felt-alert)")" -gt 0'
block mail | configure
on 1 'systemctl start felt-alert-test'
received mail '^Felt: test from shop1'
{ block chat && block heartbeat; } | configure
on 1 'systemctl start felt-alert-test; rm /srv/hc-ping.com'
received chat.example.com '^Felt: test from shop1'
step "ntfy, mail, a chat and the heartbeat work in the sandbox, without root"

on 1 'cp /etc/felt/alert.env /srv/good.env'
for line in "'--ignore shop2 shop4'" "'--ignore shop2' # closed" "'--ignore :dwon'" "'--expect till'"; do
    { block chat && echo "FELT_ALERT_OPTIONS=$line"; } | configure
    refuses 1 'systemctl reset-failed; systemctl restart felt-alert'
done
echo $'\xEF\xBB\xBF'FELT_ALERT_RUN=true | configure
refuses 1 'systemctl reset-failed; systemctl restart felt-alert'
{ block mail && block options; } | configure
on 1 'systemctl stop feltd; systemctl reset-failed; systemctl restart felt-alert; systemctl start feltd'
on 1 'systemctl kill --signal STOP feltd; timeout 10 systemctl restart felt-alert; systemctl kill --signal CONT feltd'
on 1 'systemctl start felt-alert-test; grep -q "till.shop2 is missing" /run/felt-alert-test'
step "a wrong file fails the restart, and a right one starts while feltd is down or hangs"

echo "FELT_ALERT_RUN='true' # for now" | configure
drop_in 1 felt-alert.service <<<$'[Service]\nExecStartPre=/bin/sleep 11'
on 1 'systemctl reset-failed; systemctl restart felt-alert; rm -r /etc/systemd/system/felt-alert.service.d; systemctl daemon-reload'
until_true on 1 'journalctl -u felt-alert | grep "ends in a comment"'
step "neither a slow drop-in nor a comment after the command stops the unit"

on 1 "$(block hours)"
on 1 'systemctl list-timers | grep -c alert-hours@ | grep -qx 2; systemctl start alert-hours@stop'
refuses 1 'systemctl is-active --quiet felt-alert'
on 1 'cat /srv/good.env >/etc/felt/alert.env; rm /srv/good.env; systemctl start alert-hours@start'
on 1 'systemctl is-active --quiet felt-alert'
step "the timers' services stop and start the unit"

on 1 'systemctl stop inbox'
refuses 1 'systemctl start felt-alert-test'
on 1 'grep -q "curl: (7)" /run/felt-alert-test; test "$(stat -c %a /run/felt-alert-test)" = 600'
step "the test shows curl's error, only to root"

on 2 'systemctl stop feltd'
on 1 'echo FELT_ALERT_OPTIONS=-o json --after 0 >>/etc/felt/alert.env; systemctl restart felt-alert'
until_true on 1 'journalctl -u felt-alert | grep "trying again"'
power_off 1
boot 1
start_inbox
until_true received chat.example.com '^Felt: shop2 is stopped'
until_true on 1 'test -e /srv/hc-ping.com'
on 1 'test "$(grep -c "^Felt: shop2 " /srv/chat.example.com)" = 1'
step "an undelivered message outlasts a power cut, and arrives once"

on 1 "systemctl enable --quiet felt-web; cd /srv; $(labelled 'chain backup' walk-through.md)"
on 1 'dpkg --purge felt >/dev/null 2>&1'
install_on 1 "$1"
on 1 "cd /srv; $(labelled 'chain restore' walk-through.md)" >/dev/null
power_off 1
boot 1
for unit in felt-alert felt-web; do until_true on 1 "systemctl is-active $unit"; done
refuses 1 'leasectl doctor -o json | grep alerts-off'
on 1 'systemctl disable --quiet felt-alert; leasectl doctor -o json | grep -q alerts-off'
step "the walk-through's restore brings the units back, and doctor notes alerts that are off"

refuses 1 '{ journalctl; systemctl show felt-alert felt-alert-test; } | grep "SEC[R]ET"'
on 1 'dpkg --purge felt >/dev/null 2>&1; test ! -e /etc/felt/alert.env; test ! -e /var/lib/private/leasectl-alert'
refuses 1 'systemctl is-active --quiet felt-alert'
step "no log has the secret, and a purge removes it"
