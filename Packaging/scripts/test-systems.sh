#!/bin/bash
# Tests the build on stand-ins for other systems, and compiles no program: test-systems.sh OLD_SYSTEM
# OLD_SYSTEM is the folder that .ci/unpack-old-system has filled. Needs root, and the debug feltd and leasectl.
# shellcheck disable=SC2016  # make and the user's shell expand these.
set -euo pipefail
# The stand-ins are mounts that only this script sees.
[ -n "${FELT_HAS_OWN_MOUNTS:-}" ] || FELT_HAS_OWN_MOUNTS=1 exec unshare --mount "$0" "$@"
old=$(readlink -f "$1")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'umount --lazy "$work/libraries" 2>/dev/null || true; rm -rf "$work"' EXIT
chmod 755 "$work"
runtime=$(swift -print-target-info | sed -n 's|.*"runtimeResourcePath": "\(.*\)".*|\1|p')
swift=${runtime%/lib/swift}/bin/swift

fail() { echo "$*" >&2 && exit 1; }

# Makes a folder for PATH with the programs of /usr/bin, except Swift and the named ones.
make_path() { # name, programs to leave out
    local folder=$work/$1
    shift
    mkdir "$folder"
    ln -s /usr/bin/* "$folder"
    (cd "$folder" && rm -f swift "$@")
}

script() { # path; the lines are on standard input
    rm -f "$1"
    { echo '#!/bin/sh' && cat; } | install -D -m 755 /dev/stdin "$1"
}

# Runs make in a clone that has no sources, so that a missed refusal cannot start a build.
run_make() { # folder for PATH, variables, make and its arguments
    env -i --chdir "$work/clone" HOME=/root PATH="$work/$1" "${@:2}" 2>&1
}

expect_refusal() { # pattern, arguments of run_make
    local output
    if output=$(run_make "${@:2}"); then fail "not refused: ${*:2}"; fi
    # make adds a line of its own if a recipe fails.
    output=$(sed '/^make: \*\*\* \[/d' <<<"$output")
    [[ $output != *$'\n'* && $output =~ $1 ]] || fail "${*:2}: expected one line with '$1', but got: $output"
}

mkdir "$work/clone"
cp -r --parents Makefile Make Packaging/scripts/precompile-headers.sh "$work/clone"
chmod -R a+rX "$work/clone"

echo "== make says in one line what is missing"
make_path no-swift
make_path old-swift
script "$work/old-swift/swift" <<<'echo "Swift version 6.0.3 (swift-6.0.3-RELEASE)"'
make_path later-swift
script "$work/later-swift/swift" <<<'echo "Swift version 6.10-dev (LLVM 1, Swift 2)"'
make_path no-apt apt-get dpkg-query
cp "$work/later-swift/swift" "$work/no-apt/"
for target in demo test build release deb install image; do
    expect_refusal 'No working Swift.*swift.org.* run .*swift:6' no-swift make $target
    expect_refusal 'Swift 6.0.3 is too old.*swift.org' old-swift make $target
    expect_refusal 'apt, which this system lacks.* run .*swift:6' no-apt make $target
done
expect_refusal "--privileged .*make test'" no-apt make test
expect_refusal "--security-opt label=disable .*make release'" no-apt make install
run_make later-swift make may-build >/dev/null
run_make no-swift make help >/dev/null
run_make no-swift make --dry-run deps >/dev/null

as_user=(setpriv --reuid 1001 --regid 1001 --clear-groups)
expect_refusal 'sudo env "PATH=\$PATH" make test ONLY=Paths`' later-swift "${as_user[@]}" make test ONLY=Paths
expect_refusal 'needs root' later-swift "${as_user[@]}" make install
script "$work/later-swift/dpkg-query" <<<'echo not-installed'
expect_refusal 'sudo Make/install-packages.sh .*libmnl-dev.* rpm' later-swift "${as_user[@]}" make release
mkdir "$work/clone/.build"
expect_refusal 'belongs to another user' later-swift "${as_user[@]}" make release

echo "== two targets that install packages take turns"
script "$work/apt/dpkg-query" <<<'echo not-installed'
script "$work/apt/apt-get" <<<"mkdir $work/apt/lock && sleep 0.5 && rmdir $work/apt/lock"
PATH=$work/apt:$PATH "$work/clone/Make/install-packages.sh" first >/dev/null &
PATH=$work/apt:$PATH "$work/clone/Make/install-packages.sh" second >/dev/null || fail "the second one met apt's lock"
wait $! || fail "the first one met apt's lock"

echo "== the packages' lock works on NFS, which locks only files that are open for writing"
script "$work/nfs/flock" <<<'grep -q "^flags:.*[12]$" "/proc/self/fdinfo/$1"'
PATH=$work/nfs:$PATH "$work/clone/Make/install-packages.sh" coreutils || fail "the lock's file is not open for writing"

echo "== make asks for the build system whose files it uses, which Swift 6.4 no longer takes by default"
builds=$(run_make no-swift make --dry-run --ignore-errors --old-file={deps,lab-deps} build programs build-tests \
    build-unit-tests debug-feltd sanitize-address | grep 'swift build')
if grep -v -e '--build-system native' <<<"$builds"; then fail "these commands take the default"; fi

echo "== the workflow runs the same gate, with the host's cgroups"
grep -qx ' *- run: .ci/run' .github/workflows/test.yml || fail "test.yml does not call .ci/run"
grep -q 'options: .*--cgroupns=host' .github/workflows/test.yml || fail "test.yml has a cgroup namespace"

echo "== under sudo, make finds swiftly's toolchain, and the programs in /usr/sbin"
home=$work/home
# Like swiftly's proxy, this works only in its owner's home.
script "$home/bin/swift" <<END
[ -e "\$HOME/swiftly.json" ] && exec $swift "\$@"
END
echo 'export PATH="$HOME/bin:$PATH"' >"$home/.profile"
touch "$home/swiftly.json"
chown -R 1001 "$home"
chmod 700 "$home"
{ cat /etc/passwd && echo "builder:*:1001:1001::$home:/bin/sh"; } >"$work/passwd"
chmod 644 "$work/passwd"
mount --bind "$work/passwd" /etc/passwd
probe='probe: may-create-namespaces; Packaging/scripts/precompile-headers.sh debug headers && command -v nft sysctl'
for path in no-swift old-swift "home/bin:$work/no-swift"; do
    output=$(run_make "$path" SUDO_USER=builder make --eval "$probe" probe) || fail "with $path: $output"
done
# The profile need not name swiftly's usual folder.
mkdir -p "$home/.local/share/swiftly"
mv "$home/bin" "$home/.local/share/swiftly/"
output=$(run_make no-swift SUDO_USER=builder make --eval "$probe" probe) || fail "without a profile: $output"
umount /etc/passwd

echo "== the netlink code compiles with the headers of Linux 5.10"
headers=(-I"$old/usr/include" -I"$old/usr/include/$(gcc -print-multiarch)")
modules=(-Xcc -fmodule-map-file=Sources/System/CNetlink/module.modulemap
    -Xcc -fmodule-map-file=.build/debug/CLinux.build/module.modulemap)
gcc -fsyntax-only "${headers[@]}" -ISources/System/CLinux/include Sources/System/CLinux/CLinux.c
find Sources/Machine/Netlink -name '*.swift' -exec swiftc -typecheck -swift-version 6 -module-name Netlink \
    -package-name "$(basename "$PWD" | tr -c 'A-Za-z0-9\n' _)" -module-cache-path "$work/modules" -I .build/debug/Modules \
    "${modules[@]}" -Xcc "${headers[0]}" -Xcc "${headers[1]}" {} +

echo "== the demo runs with Python 3.10, and with Swift's libraries in a private home"
mkdir "$work/libraries"
mount --bind --read-only "$runtime/linux" "$work/libraries"
ln -s "$work/libraries"/* "$home"
mount --bind "$home" "$runtime/linux"
"$old/python/bin/python3" Integration/side-by-side --help >/dev/null
"$old/python/bin/python3" Integration/demo.py .build/debug >"$work/demo.log" 2>&1 || fail "$(tail -n 30 "$work/demo.log")"
