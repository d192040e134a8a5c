#!/bin/sh
# Fails with a message unless the Node on the PATH can build and run tsflannel. src/loader.ts makes the same check.
advice='Install Node 20.15 or a later 20.x, or 22.2 or later.'
if ! command -v node >/dev/null; then
  echo "There is no node on the PATH. $advice" >&2
  exit 1
elif ! node -e 'process.exit(require("zlib").crc32 ? 0 : 1)'; then
  echo "Node $(node --version) is too old for tsflannel. $advice" >&2
  exit 1
fi
