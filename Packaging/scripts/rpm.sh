#!/bin/sh
# Builds an rpm with the files and scripts of the Debian package: rpm.sh PACKAGE OUTPUT.
set -eu
package=$1
mkdir -p "$2"
output=$(readlink -f "$2")
spec=$(readlink -f "$(dirname "$0")/../rpm/felt.spec")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# rpm has no hyphens in versions. A tilde sorts 1.0-rc1 before 1.0.
version=$(dpkg-deb --field "$package" Version | tr - '~')
dpkg-deb --extract "$package" "$work/root"
dpkg-deb --control "$package" "$work/control"
dpkg-deb --field "$package" Description | sed '1d; s/^ \.\?//' >"$work/description"
for script in postinst prerm postrm; do sed '1d; s/%/%%/g' "$work/control/$script" >"$work/$script"; done
install -D -m 644 "$(dirname "$0")/../../LICENSE" "$work/root/usr/share/licenses/felt/LICENSE"

cd "$work/root"
# rpm installs a licence even where it leaves out documents.
mv usr/share/doc/felt/copyright usr/share/licenses/felt/
rm -r usr/share/lintian usr/share/doc/felt/changelog.gz
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
{
    # Only Felt's own folders belong to the package.
    find . -type d -path '*felt*' -printf '%%dir /%P\n'
    find etc -type f -printf '%%config(noreplace) /%p\n'
    find usr ! -type d \( -path 'usr/share/licenses/*' -printf '%%license /%p\n' -o -printf '/%p\n' \)
} >"$work/files"

rpmbuild -bb --define "felt_version $version" --define "_topdir $work/build" --define "_sourcedir $work" \
    --define "_dbpath $work/database" --define "_rpmdir $output" --define '_buildhost felt.invalid' \
    --define '_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' "$spec" >"$work/log" 2>&1 ||
    { cat "$work/log" >&2; exit 1; }
