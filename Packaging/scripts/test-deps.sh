#!/bin/bash
# Lets make's installer add stand-ins for firewalls to a Debian machine under systemd: test-deps.sh
# shellcheck disable=SC2016  # The machine expands these.
set -euo pipefail
# shellcheck source=Packaging/scripts/machines.sh
. "$(dirname "$0")/machines.sh"

# Adds a package to the machine's own repository. It enables and starts a unit, as debhelper's scripts do.
add_package() { # name, further fields
    local root=$work/package-$1
    mkdir -p "$root/DEBIAN" "$root/lib/systemd/system"
    printf '%s\n' "Package: $1" 'Version: 1' 'Architecture: all' 'Maintainer: none' 'Description: none' "${@:2}" \
        >"$root/DEBIAN/control"
    printf '%s\n' '[Service]' 'ExecStart=/bin/sleep 600' '[Install]' 'WantedBy=multi-user.target' \
        "Alias=dbus-$1.service" >"$root/lib/systemd/system/$1.service"
    printf '%s\n' '#!/bin/sh' "deb-systemd-helper enable $1.service" 'systemctl --system daemon-reload' \
        "deb-systemd-invoke start $1.service" | install -m 755 /dev/stdin "$root/DEBIAN/postinst"
    dpkg-deb --build "$root" "$work/1/srv/$1.deb" >/dev/null
    on 1 "cd /srv; { dpkg-deb --field $1.deb; echo Filename: ./$1.deb; echo Size: \$(stat -c %s $1.deb)
        echo SHA256: \$(sha256sum <$1.deb | cut -c-64); echo; } >>Packages"
}

boot 1
cp "$(dirname "$0")/../../Make/install-packages.sh" "$work/1/root"
add_package owners-firewall
add_package other-firewall
add_package rival-firewall 'Conflicts: owners-firewall'
on 1 'echo "deb [trusted=yes] file:/srv ./" >/etc/apt/sources.list
    apt-get update -qq; apt-get install -y -qq owners-firewall >/dev/null 2>&1'

on 1 '/root/install-packages.sh owners-firewall other-firewall >/root/log 2>&1 || { cat /root/log; false; }'
refuses 1 'systemctl is-active --quiet other-firewall'
refuses 1 'find /etc/systemd/system | grep other-firewall'
on 1 'systemctl start other-firewall'
step "a new package's unit neither starts nor stays enabled"

refuses 1 '/root/install-packages.sh rival-firewall >&2'
on 1 'systemctl is-active --quiet owners-firewall; systemctl is-enabled --quiet owners-firewall'
step "the owner's package stays installed, enabled and running"
