#!/bin/sh
# Turns the tarball of `npm pack` into a Debian package with a Node of its own, and puts a bill of materials beside it.
# The same tarball always gives the same bytes. Needs Node, npm and dpkg-deb, and builds for either architecture on both.
# DEBFULLNAME and DEBEMAIL name the package's maintainer; DPKG_DEB_COMPRESSOR_TYPE chooses another compression.
set -eu
umask 022
usage() { echo "usage: deploy/debian/build.sh TARBALL DIR [amd64|arm64]" >&2; exit 2; }
[ $# -ge 2 ] || usage
here=$(cd "$(dirname "$0")" && pwd)
tarball=$(readlink -f "$1")
mkdir -p "$2"
out=$(cd "$2" && pwd)
architecture=${3:-$(dpkg --print-architecture)}
case $architecture in
  amd64) cpu=x64 ;;
  arm64) cpu=arm64 ;;
  *) usage ;;
esac
# The time that npm gives the files of a tarball. dpkg-deb gives it to all newer files, so the clock does not matter.
export SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-499162500}"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
lib=$root/usr/lib/tsflannel
share=$root/usr/share
"$here/../release/stage.sh" "$tarball" "$lib" "$cpu"
mv "$lib/share" "$share"
mv "$share/zsh/site-functions" "$share/zsh/vendor-completions"
mkdir -p "$root/DEBIAN" "$root/usr/bin" "$root/usr/lib/systemd/system/tsflannel.service.d" "$share/doc/tsflannel"
version=$(cd "$lib" && node -p "require('./package.json').version")
# The service has $lib/bin on its PATH, and finds the program and its Node there. Nothing else has.
ln -s ../dist/src/main.js "$lib/bin/tsflannel"
install -m 755 "$here/tsflannel.sh" "$root/usr/bin/tsflannel"

# The manual links to these files by relative paths, so they go with it.
doc=$share/doc/tsflannel
mv "$lib/docs" "$lib/raft" "$lib/README.md" "$lib/CHANGELOG.md" "$lib/sbom.cdx.json" "$doc/"
cp -R "$lib/deploy" "$doc/"
ln -s copyright "$doc/LICENSE"
gzip -9n <"$doc/CHANGELOG.md" >"$doc/changelog.gz"
{ cat "$lib/LICENSE"; printf '\n\nNode.js, in /usr/lib/tsflannel/bin:\n\n'; cat "$lib/LICENSE.node"; } >"$doc/copyright"
rm "$lib/LICENSE.node"

# Moves the files that other programs read to where those look for them.
mv "$lib/deploy/tsflannel.service" "$root/usr/lib/systemd/system/"
install -m 644 "$here/service.conf" "$root/usr/lib/systemd/system/tsflannel.service.d/10-package.conf"
install -D -m 644 "$here/lintian-overrides" "$share/lintian/overrides/tsflannel"
cp -R "$lib/deploy/host/usr" "$lib/deploy/host/etc" "$root/"
# "doctor --fix" restores a missing file from the copy of usr that stays.
rm -r "$lib/deploy/host/etc" "$lib/deploy/host/README.md"

# npm's version 1.0.0-rc.1 comes before 1.0.0, as 1.0.0~rc.1 does for dpkg.
debian=$(printf '%s' "$version" | sed 's/-/~/')
# The file's name keeps npm's version, because GitHub replaces a ~ on upload, and SHA256SUMS would no longer match.
name=tsflannel_${version}_$architecture
# sed gives these three characters a meaning.
maintainer=$(printf '%s <%s>' "${DEBFULLNAME:-The tsflannel authors}" "${DEBEMAIL:-tsflannel@localhost}" | sed 's|[\\/&]|\\&|g')

for script in preinst postinst prerm postrm; do install -m 755 "$here/$script" "$root/DEBIAN/$script"; done
(cd "$root" && find etc -type f | LC_ALL=C sort | sed 's|^|/|') >"$root/DEBIAN/conffiles"
(cd "$root" && find etc usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
size=$(find "$root/usr" "$root/etc" -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
sed -e "s/@version@/$debian/" -e "s/@architecture@/$architecture/" -e "s/@size@/$size/" \
  -e "s/@maintainer@/$maintainer/" "$here/control" >"$root/DEBIAN/control"
chmod -R u=rwX,go=rX "$root"
# The default is xz, because the dpkg of Debian 11 cannot unpack zstd.
dpkg-deb --root-owner-group -Z"${DPKG_DEB_COMPRESSOR_TYPE:-xz}" -z0 --threads-max=1 \
  --build "$root" "$out/$name.deb" >&2
install -m 644 "$doc/sbom.cdx.json" "$out/$name.sbom.cdx.json"
echo "$out/$name.deb"
