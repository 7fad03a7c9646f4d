#!/bin/bash
# Builds the container image from a package: image.sh PACKAGE OUTPUT. Writes an archive for `docker load`, compose.yaml
# and kube-felt.yaml.
# It pulls nothing: it makes the base image from the packages of Debian 13, and keeps it in .build/image-store.
# Needs root, debootstrap and podman.
set -euo pipefail
package=$(readlink -f "$1") output=$(readlink -m "$2")
cd "$(dirname "$0")/../.."
store=$PWD/.build/image-store base=localhost/debian:trixie
# podman refuses a longer path than 50 characters here, and insists on the same one each time.
run=$store/run
[ ${#run} -le 50 ] || run=/run/image-store-$(sha256sum <<<"$store" | cut -c-12)
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

# podman keeps its files and mounts apart from this machine's own containers.
builder() {
    unshare --mount podman --root "$store" --runroot "$run" --tmpdir "$store/tmp" --storage-driver overlay \
        --cgroup-manager cgroupfs --events-backend none "$@"
}

make_base() {
    local root=$work/root mirror
    echo "Making a base image of Debian 13"
    mirror=$(apt-get indextargets --no-release-info --format "\$(REPO_URI)" | grep '/debian/$' | sed -n 1p)
    unshare --mount debootstrap --variant=minbase trixie "$root" "$mirror" >"$work/log" 2>&1 ||
        { tail "$work/log" >&2 && exit 1; }
    # As in Debian's own slim image, packages start no service, and there are no manuals or translations.
    printf '#!/bin/sh\nexit 101\n' | install -m 755 /dev/stdin "$root/usr/sbin/policy-rc.d"
    echo 'APT::Keep-Downloaded-Packages "false";' >"$root/etc/apt/apt.conf.d/keep-no-packages"
    rm -rf "$root"/var/cache/apt/{*.bin,archives/*.deb} "$root"/var/lib/apt/lists/* "$root"/usr/share/{man,info,locale}/*
    truncate --size 0 "$root"/etc/{hostname,resolv.conf}
    tar -C "$root" -cf "$work/root.tar" .
    builder import --quiet --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
        "$work/root.tar" $base
}

builder image exists $base || make_base
mkdir -p "$work/context/.build/files" "$output"
cp "$package" "$work/context/.build/files/"
cp -r --parents Containerfile .dockerignore Packaging/image "$work/context"
# The host's network needs no bridge and no firewall rule.
builder build --isolation chroot --network host --pull=never --layers --build-arg BASE=$base --tag localhost/felt \
    "$work/context"
rm -f "$output/felt-image.tar"
builder save --quiet --output "$output/felt-image.tar" localhost/felt
builder image prune --force >/dev/null
cp Packaging/image/compose.yaml Packaging/kubernetes/kube-felt.yaml "$output/"
ls -l "$output"
