#!/bin/sh
# Checks that the Node in each archive and Debian package of a release is the one that the Node project has signed.
# The build takes Node from a third party's npm packages, and deploy/release/node.sha512 proves only that those have not changed.
#
# OFFICIAL is a directory with Node's own files for that version: SHASUMS256.txt.asc, node-vVERSION-linux-CPU.tar.xz
# for both CPUs, and the keyring of its releasers as pubring.kbx. This script downloads nothing.
set -eu
[ $# = 3 ] || { echo "usage: deploy/publish/verify-node.sh RELEASE OFFICIAL NODE-VERSION" >&2; exit 2; }
release=$1 official=$(cd "$2" && pwd) version=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() { printf '%s\n' "$1" >&2; exit 1; }

# Unpacks the official binary for $cpu to $work/node.
unpack_official() {
  name=node-v$version-linux-$cpu
  checksum=$(sha256sum <"$official/$name.tar.xz" | cut -c -64)
  grep -qxF "$checksum  $name.tar.xz" "$work/signed" ||
    fail "$name.tar.xz does not have a checksum that Node has signed. Download it again."
  tar --extract --to-stdout --file "$official/$name.tar.xz" "$name/bin/node" >"$work/node"
}

# expect_official PACKAGE: compares the standard input with the official binary.
expect_official() {
  cmp -s - "$work/node" || fail "${1##*/} does not contain the official Node $version. Do not publish this release."
  echo "${1##*/} contains the official Node $version."
}

# Only the signed part of the list is used: text before or after it could be anybody's.
gpgv --keyring "$official/pubring.kbx" --output "$work/signed" "$official/SHASUMS256.txt.asc" ||
  fail 'SHASUMS256.txt.asc has no valid signature of a releaser of Node. Download it and the keyring again.'

for pair in x64:amd64 arm64:arm64; do
  cpu=${pair%:*} architecture=${pair#*:}
  unpack_official
  for archive in "$release"/tsflannel-*-linux-"$cpu".tar.gz; do
    tar --extract --to-stdout --file "$archive" tsflannel/bin/node | expect_official "$archive"
  done
  for package in "$release"/tsflannel_*_"$architecture".deb; do
    dpkg-deb --fsys-tarfile "$package" | tar --extract --to-stdout ./usr/lib/tsflannel/bin/node |
      expect_official "$package"
  done
done
