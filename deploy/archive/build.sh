#!/bin/sh
# Turns the tarball of `npm pack` into the archive that deploy/install.sh installs, and prints its path. The same tarball
# always gives the same bytes. GZIP_LEVEL chooses the compression, from 1 to 9.
set -eu
umask 022
case $#:${3:-} in
  3:x64 | 3:arm64) ;;
  *) echo "usage: deploy/archive/build.sh TARBALL DIR x64|arm64" >&2; exit 2 ;;
esac
here=$(cd "$(dirname "$0")" && pwd) cpu=$3
mkdir -p "$2"
out=$(cd "$2" && pwd)
# The time that npm gives the files of a tarball.
export SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-499162500}"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$here/../release/stage.sh" "$1" "$work/tsflannel" "$cpu"
cd "$work/tsflannel"
install -m 755 "$here/tsflannel.sh" bin/tsflannel
install -m 755 "$here/../install.sh" install.sh
version=$(node -p "require('./package.json').version")
echo "$version $cpu" >RELEASE

archive=$out/tsflannel-$version-linux-$cpu.tar.gz
# install.sh accepts only regular files and directories.
tar --create --file "$archive" --use-compress-program "gzip -n -${GZIP_LEVEL:-9}" --directory "$work" --format=gnu \
  --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --hard-dereference \
  tsflannel
echo "$archive"
