#!/bin/sh
# npm runs this in a clone, and twice in the clone that it makes for `npm install git+URL`: builds what the package
# consists of.
#
# With -g, npm 11 prepares its clone with `npm install -g` by mistake. That installs no build tools, and replaces
# the package's new directory with a link to the clone, which is deleted afterwards. This script corrects both.
set -e

if [ ! -e dist/src/main.js ]; then
  "$(dirname "$0")/check-node.sh"
  [ -e node_modules/.bin/tsc ] || npm ci --global=false --prefix "$PWD" --include=dev --ignore-scripts --no-audit --no-fund
  exec npm run prepack
fi

clone=$(pwd -P)
installed=${npm_config_global_prefix:-}/lib/node_modules/tsflannel
case $clone in
  */_cacache/tmp/git-clone*)
    # This clone exists only to be packed.
    node "$(dirname "$0")/../release/manual-links.mjs" .
    if [ "$(readlink -f "$installed")" = "$clone" ]; then
      rm "$installed"
      mkdir "$installed"
    fi ;;
esac
