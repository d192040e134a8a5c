#!/bin/sh
# `npm run released`: records the checked-out commit as a release, in releases/VERSION: its program, the files that it
# stores on hosts, and what the tests of this folder find in it. The tests of test/released and test/lab/upgrade then cover
# that release too. Needs root.
set -eu
cd "$(dirname "$0")/../.."
if ! git diff --quiet HEAD -- src raft deploy package.json; then
  echo 'The program has uncommitted changes. Commit them first.' >&2
  exit 1
fi
release=$(node -p 'require("./package.json").version')
# With the commit in the entry, a later commit of the same version cannot overwrite a baseline by mistake.
entry="'$release': '$(git rev-parse --short=7 HEAD)'"
if ! grep -qF "$entry" test/support/releases/releases.ts; then
  echo "Add $entry to RECORDED_COMMITS in test/support/releases/releases.ts, and run this again before you commit." >&2
  exit 1
fi
folder=test/released/releases/$release
npm run --silent build
mkdir -p "$folder"
# No times or owners, so that the same commit gives the same bytes.
tar --create --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=go=u-w --transform='s|^|package/|' \
  package.json LICENSE dist/src/main.js dist/src/program.cjs dist/src/program.licences.txt dist/src/quick |
  gzip -9n >"$folder/build.tgz"
node dist/test/released/stored/record-hosts.js "$release" "$PWD"
TSFLANNEL_RECORD_RELEASE=$release node_modules/.bin/vitest run test/released
node_modules/.bin/biome check --write "$folder"
