#!/bin/sh
# Builds the files of a release for this machine's architecture: release.sh BINARIES OUTPUT.
set -eu
binaries=$1 output=$2
cd "$(dirname "$0")/../.."
rm -rf "$output"
Packaging/scripts/deb.sh "$binaries" "$output"
package=$(basename "$output"/felt_*.deb .deb)
Packaging/scripts/rpm.sh "$output/$package.deb" "$output"
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
dpkg-deb --extract "$output/$package.deb" "$root"
# The .deb and the rpm tell their package managers, but the archive has none.
needs="These packages need $(dpkg-deb --field "$output/$package.deb" Depends)."
echo "$needs" | install -m 644 /dev/stdin "$root/usr/share/doc/felt/requirements"
# Without /etc, so that unpacking a new release keeps the configuration. Without folders, because tar would replace a link
# such as /usr/sbin.
(cd "$root" && find usr ! -type d | LC_ALL=C sort) |
    tar -C "$root" --owner=0 --group=0 --numeric-owner --files-from=- -czf "$output/$package.tar.gz"
cd "$output"
sha256sum "$package.deb" "$package.tar.gz" felt-*.rpm >"$package.sha256"
ls -l
echo "$needs"
