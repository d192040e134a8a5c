#!/usr/bin/env bash
# Runs the long tests in the pieces of test/long/pieces.ts. Each piece first installs what it needs.
#
#   test/long.sh                        runs the pieces that have not passed for this commit, so it resumes a run
#   test/long.sh PIECE...               runs these pieces, even if they have passed
#   test/long.sh FILE                   runs one test file as its piece would
#   test/long.sh --list                 prints the names of all pieces
#   test/long.sh --describe [PIECE...]  prints what they test and need, and what only the long run has
set -euo pipefail
. "$(dirname "$0")/../deploy/prepare/prepare.sh"

need_writable_folders
need_node >&2
need_packages >&2
table() { node test/long/main.ts "$@"; }

# run_piece PIECE|FILE. Bash ignores `set -e` in here, because the caller tests the result.
run_piece() {
  local name=$1 needs need words
  needs=$(table needs "$name") || return
  for need in $needs; do
    "$need" || fail "\"$name\" did not run, because $need of deploy/prepare/prepare.sh failed. Fix the error above, then run: test/long.sh $name" || return
  done
  words=$(table command "$name") || return
  mapfile -t words <<<"$words"
  "${words[@]}"
}

# run_file FILE. A single file says nothing about its piece, so no result is recorded.
run_file() {
  [ $# = 1 ] && [ -f "$1" ] || { echo "Name one test file, by its path from the repository's root." >&2; exit 2; }
  build
  forget_test_modes
  run_piece "$(realpath --relative-to=. "$1")"
}

action=run
case ${1-} in
  --list) table names; exit ;;
  *.test.ts) run_file "$@"; exit ;;
  --describe) action=describe; shift ;;
esac

all=$(table names)
for name; do
  grep -qxF -e "$name" <<<"$all" || { echo "There is no piece \"$name\". Pieces: ${all//$'\n'/ }" >&2; exit 2; }
done
chosen=()
for name in $all; do
  if [ $# = 0 ] || [[ " $* " == *" $name "* ]]; then chosen+=("$name"); fi
done

if [ "$action" = describe ]; then
  for name in "${chosen[@]}"; do table describe "$name"; done
  exit
fi

need_programs git:git
passed=node_modules/.cache/tsflannel-long/$(git rev-parse HEAD)
# A result for changed files says nothing about the commit, and the other way round.
[ -z "$(git status --porcelain)" ] || { passed=$passed-changed && rm -rf "$passed"; }
mkdir -p "$passed"
build
forget_test_modes

failed=()
for name in "${chosen[@]}"; do
  if [ $# = 0 ] && [ -e "$passed/$name" ]; then
    echo "==> $name has passed already"
    continue
  fi
  say "$name"
  rm -f "$passed/$name"
  if run_piece "$name"; then touch "$passed/$name"; else failed+=("$name"); fi
done
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
