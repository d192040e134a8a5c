#!/bin/sh
# Adds a pinned npm to a directory of fetch-node.sh. The npm of Debian and Ubuntu runs only on their own Node.
set -eu
[ $# = 1 ] || { echo "usage: deploy/prepare/fetch-npm.sh DIR" >&2; exit 2; }
directory=$1
version=11.19.1
checksum=cedb312b1b7f92421a02cfb68b4194e88f8346651dacd6acc5364a25ef5309d4a32b19616a1ff8aff865e7280c0fa5c0835a99f5cd93368991e2a80ec9da75d2

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm pack "npm@$version" --pack-destination "$work" --loglevel error --ignore-scripts >/dev/null
echo "$checksum  $work/npm-$version.tgz" | sha512sum --check --quiet >&2

package=lib/node_modules/npm
mkdir -p "$directory/bin" "$directory/$package"
tar --extract --gzip --file "$work/npm-$version.tgz" --directory "$directory/$package" --strip-components=1 --no-same-owner
for program in npm npx; do ln -sf "../$package/bin/$program-cli.js" "$directory/bin/$program"; done
