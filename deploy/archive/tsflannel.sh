#!/bin/sh
launcher=$(readlink -f "$0")
release=${launcher%/bin/*}
exec "$release/bin/node" "$release/dist/src/main.js" "$@"
