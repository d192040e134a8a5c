#!/bin/sh
# Turns this tree's npm tarball into a self-contained directory for one CPU: the program, its dependencies, bin/node,
# a bill of materials, and man pages and completions in share/. The archive and the Debian package are built from it.
# Needs Node and npm, and builds for either CPU on both.
set -eu
umask 022
[ $# = 3 ] || { echo "usage: deploy/release/stage.sh TARBALL DIR x64|arm64" >&2; exit 2; }
here=$(cd "$(dirname "$0")" && pwd)
tarball=$(readlink -f "$1") cpu=$3
mkdir -p "$2"
cd "$2"

"$here/fetch-node.sh" "$cpu" .
mv LICENSE LICENSE.node
tar --extract --gzip --file "$tarball" --strip-components=1 --no-same-owner --exclude=package/node_modules
node "$here/manual-links.mjs" .

# npm packs no lock file. It has the checksums, also of the binaries for the other CPU.
cp "$here/../../package-lock.json" .
npm ci --omit=dev --ignore-scripts --no-audit --no-fund --os=linux --cpu="$cpu" --libc=glibc >&2
node "$here/sbom.mjs" . "$(awk '!/^#/ { print $1; exit }' "$here/node.sha512")" >sbom.cdx.json

# Removes files that are never loaded: types, tests, documentation, LevelDB's sources, dot files, and binaries for musl.
find node_modules \( -name '@types' -o -name test -o -name docs -o -name '*.html' -o -path '*/classic-level/deps' \
  -o -name '.?*' -o -name '*musl*' \) -prune -exec rm -rf {} +
find node_modules -path '*/prebuilds/*' -prune ! -name "linux-$cpu" -exec rm -rf {} +
find node_modules -type d -empty -delete
find node_modules -type f -exec chmod a-x {} +

mkdir -p share/man/man1 share/bash-completion/completions share/zsh/site-functions share/fish/vendor_completions.d
for page in dist/man/*; do gzip -9n <"$page" >"share/man/man1/${page##*/}.gz"; done
node dist/src/main.js completion bash >share/bash-completion/completions/tsflannel
node dist/src/main.js completion zsh >share/zsh/site-functions/_tsflannel
node dist/src/main.js completion fish >share/fish/vendor_completions.d/tsflannel.fish
rm -r dist/man dist/src/compile-cache
