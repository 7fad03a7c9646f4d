#!/bin/bash
# Checks that the .deb, the rpm and the archive carry the licences of the linked code: test-licences.sh BINARIES
# Needs root, to hide a licence in a mount namespace.
set -euo pipefail
binaries=$(readlink -f "$1")
checkouts=$binaries/../../checkouts
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() { echo "$*" >&2 && exit 1; }

DEB_XZ_LEVEL=0 Packaging/scripts/release.sh "$binaries" "$work/files" >/dev/null
dpkg-deb --extract "$work"/files/*.deb "$work/deb"
notices=$work/deb/usr/share/doc/felt/copyright

echo "== the notices have each line of these packages' own files"
for file in swift-{crypto,log,nio,nio-extras,http-types,service-lifecycle}/{LICENSE,NOTICE}.txt \
    hummingbird/{LICENSE,NOTICE}.txt swift-{argument-parser,collections,atomics}/LICENSE.txt \
    swift-nio/Sources/CNIOLLHTTP/LICENSE; do
    grep -qF -- "- ${file%%/*} " "$notices" || fail "the notices do not list ${file%%/*}"
    missing=$(awk 'NR == FNR { $1 = $1; known[$0]; next } { $1 = $1 } !($0 in known)' "$notices" "$checkouts/$file")
    [ -z "$missing" ] || fail "the notices lack this of $file: $missing"
done

echo "== they cover the code that has no file of its own, and nothing that is not linked"
for text in 'The BoringSSL Authors' 'The OpenSSL Project Authors' 'Keccak Code Package' \
    'binary distributions include the above copyright notice' 'The Swift runtime' 'Runtime Library Exception' \
    'Apple Computer' 'SQLite is in the public domain'; do
    grep -qF "$text" "$notices" || fail "the notices lack: $text"
done
if grep -F -- '- swift-nio-ssl ' "$notices"; then fail "the notices list a package that is not linked"; fi

echo "== the rpm and the archive have the same file, and the archive states what it needs"
rpms=("$work"/files/*.rpm)
rpm2archive - <"${rpms[0]}" | tar -xzO ./usr/share/licenses/felt/copyright | cmp - "$notices"
tar -xzOf "$work"/files/*.tar.gz usr/share/doc/felt/copyright | cmp - "$notices"
tar -xzOf "$work"/files/*.tar.gz usr/share/doc/felt/requirements | grep -F 'libc6 (>= 2.'

echo "== the build folder may be reached by another path than the one that it was built under"
mkdir "$work/disk"
# shellcheck disable=SC2016  # The inner shell expands these.
unshare --mount sh -c 'mount --bind "$1" "$2" && Packaging/scripts/licences.py "$2/$3"' sh \
    "$checkouts/.." "$work/disk" "$(realpath --relative-to "$checkouts/.." "$binaries")" | cmp - "$notices"

echo "== a dependency without a licence stops the package"
touch "$work/empty"
# shellcheck disable=SC2016  # The inner shell expands these.
if unshare --mount sh -c 'mount --bind "$1" "$2" && shift 2 && exec "$@"' sh \
    "$work/empty" "$checkouts/swift-log/LICENSE.txt" Packaging/scripts/deb.sh "$binaries" "$work/bare" 2>"$work/error"; then
    fail "swift-log has no licence, and is packaged"
fi
grep -F 'swift-log has no licence' "$work/error"
[ ! -e "$work/bare" ]
