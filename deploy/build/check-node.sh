#!/bin/sh
# Fails with a message unless the Node on the PATH can build and run tsflannel. src/loader.ts makes the same check.
advice='Install Node 26 or later.'
if ! command -v node >/dev/null; then
  echo "There is no node on the PATH. $advice" >&2
  exit 1
elif ! node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)'; then
  echo "Node $(node --version) is too old for tsflannel. $advice" >&2
  exit 1
fi
