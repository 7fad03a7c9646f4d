#!/bin/sh
# Installs these Debian packages, unless all are there: install-packages.sh PACKAGE...
# It removes no package, starts no service, and leaves no unit enabled: firewalld would close this computer's ports.
set -eu
# The lanes of `make deep` take turns. A busy apt refuses other calls, and makes installed packages look missing.
# On NFS, only a file that is open for writing can be locked.
if [ "$(id -u)" = 0 ]; then
    exec 9>/run/felt-packages.lock
    flock 9
fi
# `dpkg -s` would also accept removed packages.
dpkg-query -W -f='${db:Status-Status}\n' "$@" 2>&1 | grep -qvx installed || exit 0

if [ "$(id -u)" != 0 ]; then
    echo "Packages are missing. Run this first: sudo $0 $*" >&2
    exit 1
fi

# The links by which packages have enabled their units (deb-systemd-helper).
list_links() {
    cat /var/lib/systemd/deb-systemd-helper-enabled/*.dsh-also 2>/dev/null | while read -r link; do
        if [ -L "$link" ]; then echo "$link"; fi
    done
}
disable_new_units() {
    list_links | grep -vxF "$links" | xargs -r -d '\n' rm -f
    if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
}
# The first line keeps the pattern from being empty.
links=$(echo none && list_links)
trap disable_new_units EXIT
trap 'exit 130' INT TERM HUP

echo "Installing Debian packages: $*"
apt-get update -qq
# These variables keep systemctl and invoke-rc.d from starting services. Unlike a policy-rc.d, they end with the call.
SYSTEMD_OFFLINE=1 RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive \
    apt-get install -y -qq --no-install-recommends --no-remove --no-upgrade "$@" 9<&-
