#!/bin/sh
# npm runs this in a clone, and in the clone that it makes for `npm install git+URL`: builds what the package consists of.
set -e
[ ! -e dist/src/main.js ] || exit 0
# With -g npm looks for the tools of the build in the global folder, and would link that to its temporary clone.
if [ "$npm_config_global" = true ] && [ ! -e node_modules/.bin/tsc ]; then
  echo 'npm cannot build a package from a git URL for -g. Run "npm pack URL", then "npm install -g ./tsflannel-VERSION.tgz".' >&2
  exit 1
fi
"$(dirname "$0")/check-node.sh"
npm run prepack
