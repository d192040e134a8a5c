#!/bin/sh
# Fetches a Node from the npm registry, checks it against deploy/release/node.sha512, and puts bin/node and LICENSE into a
# directory. Without VERSION it fetches the version that our packages bring.
set -eu
[ $# -ge 2 ] || { echo "usage: deploy/release/fetch-node.sh x64|arm64 DIR [VERSION]" >&2; exit 2; }
list=$(dirname "$0")/node.sha512 architecture=$1 directory=$2
version=${3:-$(awk '!/^#/ { print $1; exit }' "$list")}
checksum=$(awk -v version="$version" -v architecture="$architecture" \
  '$1 == version && $2 == architecture { print $3 }' "$list")
[ -n "$checksum" ] || { echo "$list has no checksum for Node $version for $architecture." >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm pack "node-linux-$architecture@$version" --pack-destination "$work" --loglevel error --ignore-scripts >/dev/null
tarball=$work/node-linux-$architecture-$version.tgz
echo "$checksum  $tarball" | sha512sum --check --quiet >&2
mkdir -p "$directory"
tar --extract --gzip --file "$tarball" --directory "$directory" --strip-components=1 --no-same-owner \
  package/bin/node package/LICENSE
