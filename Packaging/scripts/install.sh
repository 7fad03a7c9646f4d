#!/bin/sh
# Installs the release build: install.sh BINARIES DESTDIR. Existing configuration files are not changed.
set -eu
binaries=$1 root=$2
cd "$(dirname "$0")/../.."
release=$("$binaries/leasectl" --version)

program() { # program, folder
    install -D -m 755 "$binaries/$1" "$root/usr/$2/$1"
    strip --strip-unneeded --remove-section=.comment --remove-section=.note "$root/usr/$2/$1"
}
file() { install -D -m 644 "$1" "$root$2"; }
# These files may contain the cluster's token.
setting() { [ -e "$root$2" ] || install -D -m 600 "$1" "$root$2"; }
page() { # name.section
    mkdir -p "$root/usr/share/man/man${1##*.}"
    gzip -9n >"$root/usr/share/man/man${1##*.}/$1.gz"
}

# Slim images drop all documents of a package except this one.
notices=$(mktemp)
trap 'rm -f "$notices"' EXIT
Packaging/scripts/licences.py "$binaries" >"$notices"
file "$notices" /usr/share/doc/felt/copyright

program feltd sbin
program leasectl bin
file Packaging/systemd/feltd.service /usr/lib/systemd/system/feltd.service
file Packaging/systemd/feltd.service /usr/lib/systemd/system/feltd@.service
file Packaging/systemd/feltd@.conf /usr/lib/systemd/system/feltd@.service.d/instance.conf
file Packaging/systemd/hide-sockets.conf /usr/share/doc/felt/examples/hide-sockets.conf
file Packaging/systemd/felt-guard.service /usr/lib/systemd/system/felt-guard.service
file Packaging/systemd/felt-network@.service /usr/lib/systemd/system/felt-network@.service
file Packaging/systemd/felt-network@.path /usr/lib/systemd/system/felt-network@.path
file Packaging/systemd/felt-subnet.service /usr/lib/systemd/system/felt-subnet.service
file Packaging/systemd/felt-subnet.path /usr/lib/systemd/system/felt-subnet.path
file Packaging/systemd/felt-names@.service /usr/lib/systemd/system/felt-names@.service
file Packaging/systemd/felt-wait@.service /usr/lib/systemd/system/felt-wait@.service
file Packaging/systemd/felt-dns.service /usr/lib/systemd/system/felt-dns.service
file Packaging/systemd/felt-dns.service /usr/lib/systemd/system/felt-dns@.service
file Packaging/systemd/felt-alert.service /usr/lib/systemd/system/felt-alert.service
file Packaging/systemd/felt-alert.service /usr/lib/systemd/system/felt-alert-test.service
file Packaging/systemd/felt-alert-test.conf /usr/lib/systemd/system/felt-alert-test.service.d/once.conf
file Packaging/systemd/80-felt.preset /usr/lib/systemd/system-preset/80-felt.preset
# A Wants= in feltd.service would also apply to its copy, feltd@.service.
mkdir -p "$root/usr/lib/systemd/system/feltd.service.wants"
ln -sf ../felt-dns.service ../felt-subnet.path "$root/usr/lib/systemd/system/feltd.service.wants/"
if [ -x "$binaries/felt-web" ]; then
    program felt-web bin
    file Packaging/systemd/felt-web.service /usr/lib/systemd/system/felt-web.service
    file Packaging/grafana/felt.json /usr/share/felt/grafana-dashboard.json
    file Packaging/prometheus/alerts.yml /usr/share/felt/prometheus-alerts.yml
    Packaging/scripts/manual.py "$binaries/felt-web" 8 "$release" | page felt-web.8
fi
setting Packaging/default/feltd /etc/default/feltd
setting Packaging/default/feltd.json /etc/felt/feltd.json
file Packaging/networkd/10-felt.network /usr/lib/systemd/network/10-felt.network
file Packaging/networkd/10-felt.link /usr/lib/systemd/network/10-felt.link
file Packaging/networkd/50-felt.conf /usr/lib/systemd/networkd.conf.d/50-felt.conf
file Packaging/NetworkManager/felt.conf /usr/lib/NetworkManager/conf.d/felt.conf
file Packaging/sysusers/felt.conf /usr/lib/sysusers.d/felt.conf

Packaging/scripts/manual.py "$binaries/leasectl" 1 "$release" Packaging/man/leasectl.roff | page leasectl.1
Packaging/scripts/manual.py "$binaries/feltd" 8 "$release" Packaging/man/feltd.roff | page feltd.8
Packaging/scripts/manual.py "$binaries/feltd" 5 "$release" Packaging/man/felt.roff | page felt.5

completions=$root/usr/share
mkdir -p "$completions/bash-completion/completions" "$completions/zsh/vendor-completions" \
    "$completions/fish/vendor_completions.d"
for name in feltd leasectl; do
    "$binaries/$name" --generate-completion-script bash | sed '/^#!/d' >"$completions/bash-completion/completions/$name"
    "$binaries/$name" --generate-completion-script zsh >"$completions/zsh/vendor-completions/_$name"
    "$binaries/$name" --generate-completion-script fish >"$completions/fish/vendor_completions.d/$name.fish"
done
