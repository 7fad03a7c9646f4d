#!/bin/sh
# Installs these Debian packages, unless all are there: install-packages.sh PACKAGE...
set -eu
# The lanes of `make deep` take turns. A busy apt refuses other calls, and makes installed packages look missing.
exec 9<"$0"
flock 9
# `dpkg -s` would also accept removed packages.
dpkg-query -W -f='${db:Status-Status}\n' "$@" 2>&1 | grep -qvx installed || exit 0

if [ "$(id -u)" != 0 ]; then
    echo "Packages are missing. Run this first: sudo apt-get update; sudo apt-get install --no-install-recommends $*" >&2
    exit 1
fi
echo "Installing Debian packages: $*"
apt-get update -qq
# RUNLEVEL=1 prevents the packages from starting their services.
RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" 9<&-
