#!/bin/bash
# Makes a Debian 12 root like that of the image swift:VERSION-bookworm, from this machine's mirror and Swift toolchain.
# It has the toolchain and the packages that the image installs for it, and no make, Python or package lists.
#
# Usage: make-root.sh FOLDER
set -euo pipefail
root=$1

toolchain=$(dirname "$(swift -print-target-info | sed -n 's|.*"runtimeResourcePath": "\(.*\)/swift".*|\1|p')")
if [ "$toolchain" = /usr ]; then
    echo "Swift is installed in /usr, among other programs. Unpack a toolchain elsewhere, and put it first in PATH." >&2
    exit 1
fi
mirror=$(apt-get indextargets --no-release-info --format "\$(REPO_URI)" | grep -m 1 '/debian/$')
unshare --mount debootstrap --variant=minbase bookworm "$root" "$mirror"
# As in Debian's own images, packages start no service.
printf '#!/bin/sh\nexit 101\n' | install -m 755 /dev/stdin "$root/usr/sbin/policy-rc.d"
DEBIAN_FRONTEND=noninteractive unshare --mount chroot "$root" sh -ec '
    apt-get update -qq
    apt-get install -y -qq binutils gcc git libcurl4-openssl-dev libedit-dev libicu-dev libncurses-dev libpython3-dev \
        libsqlite3-dev libstdc++-12-dev libxml2-dev pkg-config tzdata uuid-dev
    apt-get clean
    rm -r /var/lib/apt/lists/*'
cp -a "$toolchain/." "$root/usr/"
