#!/usr/bin/env bash
# Builds (which checks all types), lints and runs the regular suite; test/long.sh has the rest.
#
#   deploy/verify.sh --full           installs what is missing and runs the whole suite; needs root on Debian
#   deploy/verify.sh --unprivileged   runs the tests that need no privileges, and installs only npm packages
#   deploy/verify.sh --quick          the same, but only the unit tests and one cluster
#   deploy/verify.sh                  the full run if this machine allows it, otherwise the unprivileged one
#
# The last line is `N passed, N failed`, to which a partial run adds what it has skipped. Further arguments go to
# vitest: `deploy/verify.sh --project unit`.
set -euo pipefail

# A failure before the tests counts as one failed test. The tests replace this shell, and with it the trap.
trap 'wait; printf "0 passed, 1 failed\n"' EXIT

. "$(dirname "$0")/prepare/prepare.sh"

build_and_lint() { need_packages && build && say "npm run lint" && npm run --silent lint; }

prepare_quick_run() {
  say "Quick run: lint, types, the unit tests and one cluster"
  export TSFLANNEL_TEST_SELECTION=quick
  build_and_lint
}

prepare_unprivileged_run() {
  say "Unprivileged run: lint, types, and the tests that need no privileges"
  export TSFLANNEL_TEST_SELECTION=unprivileged
  build_and_lint
}

prepare_full_run() {
  need_empty_top_cgroup
  # Downloads mostly wait, so the build runs beside them.
  build_and_lint &
  local building=$!
  need_test_programs
  need_browser
  need_engine
  need_debian_firewalls &
  local unpacking=$!
  need_debian_engines || true # the tests that start a missing one fail, the others run
  need_debian_compose || true
  need_debian_nginx || true
  need_prometheus || true
  wait "$unpacking"
  wait "$building"
}

forget_test_modes
need_writable_folders
need_node
case ${1-} in
  --quick) shift; prepare_quick_run ;;
  --unprivileged) shift; prepare_unprivileged_run ;;
  --full) shift; need_test_machine; prepare_full_run ;;
  *) if need_test_machine; then prepare_full_run; else prepare_unprivileged_run; fi ;;
esac
say "vitest run $*"
export TSFLANNEL_TEST_BUILT=1
exec node_modules/.bin/vitest run --reporter=default --reporter=./test/support/vitest/summary-reporter.ts "$@"
