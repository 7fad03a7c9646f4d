#!/bin/sh
# Compiles the release of this tree into an object for the linker, and prints the object's path. The path contains the
# release, because the build notices a changed argument but not a changed object.
set -eu
cd "$(dirname "$0")/../.."
release=$(Packaging/scripts/version.sh)
object=$PWD/.build/version/$release.o
mkdir -p .build/version
[ -f "$object" ] || echo "const char felt_linked_release[] = \"$release\";" | cc -x c -fPIC -c -o "$object" -
echo "$object"
