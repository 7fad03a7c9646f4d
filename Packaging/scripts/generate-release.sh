#!/bin/sh
# Compiles the release of this tree into an object for the linker, and prints the object's path. The path contains the
# release, because the build notices a changed argument but not a changed object.
#
# Usage: [CC=COMPILER] generate-release.sh [BUILD FOLDER]
set -eu
cd "$(dirname "$0")/../.."
release=$(Packaging/scripts/version.sh)
folder=${1:-$PWD/.build}/version
object=$folder/$release.o
mkdir -p "$folder"
[ -f "$object" ] || echo "const char felt_linked_release[] = \"$release\";" | ${CC:-cc} -x c -fPIC -c -o "$object" -
echo "$object"
