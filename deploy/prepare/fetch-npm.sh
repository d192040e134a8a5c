#!/bin/sh
# Adds a pinned npm to a directory of fetch-node.sh. The npm of Debian and Ubuntu runs only on their own Node.
set -eu
[ $# = 1 ] || { echo "usage: deploy/prepare/fetch-npm.sh DIR" >&2; exit 2; }
directory=$1
version=12.2.3
checksum=a2f98d4517bbe89bdca7513a88e78f43a1fd66be1730eaea81f69e18d86d46f3f75d29762e8fdaf42d4de7f8d194b2ebb2a09e9bfa268067591e96796baca7d5

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm pack "npm@$version" --pack-destination "$work" --loglevel error --ignore-scripts >/dev/null
echo "$checksum  $work/npm-$version.tgz" | sha512sum --check --quiet >&2

package=lib/node_modules/npm
mkdir -p "$directory/bin" "$directory/$package"
tar --extract --gzip --file "$work/npm-$version.tgz" --directory "$directory/$package" --strip-components=1 --no-same-owner
for program in npm npx; do ln -sf "../$package/bin/$program-cli.js" "$directory/bin/$program"; done
