#!/bin/sh
# Precompiles the C++ headers that the 330 files of swift-crypto's BoringSSL include, and prints the result's path.
# It does so each time, because clang refuses a result that is older than the headers or than clang itself.
#
# Usage: precompile-headers.sh debug|release FOLDER [OPTION OF CLANG...]
set -eu
configuration=$1 folder=$2
shift 2
# The options must agree with SwiftPM's.
if [ "$configuration" = debug ]; then set -- -O0 -DDEBUG=1 "$@"; else set -- -O2 "$@"; fi
mkdir -p "$folder"
[ -e "$folder/headers.h" ] ||
    printf '#include <%s>\n' algorithm array functional memory string string_view type_traits utility vector \
        >"$folder/headers.h"
result=$folder/$configuration.pch
"$(dirname "$(realpath "$(command -v swift)")")/clang" -x c++-header -std=c++17 -fPIC -fblocks -DSWIFT_PACKAGE=1 \
    -fpch-instantiate-templates "$@" "$folder/headers.h" -o "$result.$$"
if cmp -s "$result.$$" "$result"; then rm "$result.$$"; else mv "$result.$$" "$result"; fi
echo "$result"
