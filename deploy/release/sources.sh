#!/bin/sh
# Prints one checksum of the files that a release is built from. It is the same on Linux, on macOS and in Git Bash, and
# needs no Git.
set -eu
CDPATH='' cd "$(dirname "$0")/../.."
export LC_ALL=C
sha256='shasum -a 256'
! command -v sha256sum >/dev/null || sha256=sha256sum

set --
for path in src raft deploy docs package.json package-lock.json tsconfig.json README.md CHANGELOG.md LICENSE; do
  [ ! -e $path ] || set -- "$@" $path
done
# shellcheck disable=SC2086 # a command with its options
checksums=$(find -L "$@" -type f ! -name .DS_Store -exec $sha256 {} +)
# Git Bash marks each name with an asterisk.
printf '%s\n' "$checksums" | sed 's/ [ *]/ /' | sort | $sha256 | sed 's/ .*//'
