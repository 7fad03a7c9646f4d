# shellcheck shell=bash disable=SC2154  # machines.sh sets the variables.
# What the tests of the image add to machines.sh. They define `show_logs`, which runs after a failure.

# The processes and mounts that end with the test.
background=() mounts=()
finish() {
    local status=$? index
    set +e
    [ $status = 0 ] || [ -z "${leader[1]:-}" ] || show_logs >&2
    [ ${#background[@]} = 0 ] || kill "${background[@]}" 2>/dev/null
    for machine in "${!starter[@]}"; do power_off "$machine"; done
    for ((index = ${#mounts[@]} - 1; index >= 0; index--)); do umount --lazy "${mounts[index]}"; done
    clean
}
trap finish EXIT

fail() { echo "$*" >&2 && exit 1; }
fails() { ! "$@"; }
quietly() { "$@" >"$work/output" 2>&1 || { cat "$work/output" >&2 && fail "failed: $*"; }; }
attach() { mount "$@" && mounts+=("${*: -1}"); }

# Prints a block of commands, or else a command that fails.
block() { # page, label
    sed -n "/<!-- run: $2 -->/,/^\`\`\`\$/p" "$1" | sed '1,2d; $d' | grep '' || echo "echo 'no block $2'; exit 1"
}

# The disks are overlays, because the test kernel has no room for copies. A runtime's own overlays cannot lie on another.
make_disk() { # machine
    local disk=$disks/$1 runtime
    mkdir -p "$work/$1" "$disk"/{upper,work}
    attach -t overlay -o "lowerdir=$image,upperdir=$disk/upper,workdir=$disk/work" disk "$work/$1"
    for runtime in docker containerd; do
        mkdir -p "$disk/$runtime" "$work/$1/var/lib/$runtime"
        attach --bind "$disk/$runtime" "$work/$1/var/lib/$runtime"
    done
    echo "shop$1" >"$work/$1/etc/hostname"
    systemd-id128 new >"$work/$1/etc/machine-id"
    echo nameserver 192.168.60.254 >"$work/$1/etc/resolv.conf"
}

disks=$work/disks
mkdir "$disks"
[ "$(stat --file-system --format %T "$work")" != overlayfs ] || attach -t tmpfs -o size=90% disks "$disks"
