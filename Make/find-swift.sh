#!/bin/sh
# Looks for a Swift of at least this version: find-swift.sh VERSION. Prints one of these lines:
#   ready           the Swift in PATH will do
#   ready FOLDER    the Swift of the user who ran sudo will do, and is in this folder
#   old VERSION     the only Swift is older
#   missing
set -u
minimum=$1

# Reads the output of `swift --version` or `swift -print-target-info`.
read_version() { sed -n 's/.*Swift version \([0-9][0-9.]*\).*/\1/p' | head -n 1; }
is_enough() { [ -n "$1" ] && printf '%s\n' "$minimum" "$1" | sort -C -V; }

version=$(swift --version 2>/dev/null | read_version)
if is_enough "$version"; then
    echo ready
    exit
fi

# sudo replaces PATH and HOME, and swiftly needs both. So ask the user's login shell where the toolchain itself is.
# That shell may not read the file in which the user has added swiftly's folder.
if [ -n "${SUDO_USER:-}" ] && [ "$(id -u)" = 0 ]; then
    # shellcheck disable=SC2016  # The user's shell expands these.
    question='env "PATH=$HOME/.local/share/swiftly/bin:$PATH" swift -print-target-info'
    target=$(PATH=$PATH:/usr/sbin timeout 30 runuser --login "$SUDO_USER" --command "$question" </dev/null 2>/dev/null)
    users_version=$(echo "$target" | read_version)
    folder=$(echo "$target" | sed -n 's|.*"runtimeResourcePath": "\(.*\)/lib/swift".*|\1/bin|p')
    if is_enough "$users_version" && [ -x "$folder/swift" ]; then
        echo "ready $folder"
        exit
    fi
    version=${users_version:-$version}
fi

if [ -n "$version" ]; then echo "old $version"; else echo missing; fi
