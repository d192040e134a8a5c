#!/usr/bin/env bash
# Builds (which checks all types), lints and tests. test/long.sh has the long run.
#
#   deploy/verify.sh                  the default run. As root on Debian it includes real
#                                     kernels and Docker, and installs what those tests need
#   deploy/verify.sh --full           the whole regular suite, with what it needs; needs root on Debian
#   deploy/verify.sh --unprivileged   all tests that need no privileges; installs only npm packages
#   deploy/verify.sh --quick          the unit tests and one cluster; installs only npm packages
#
# test/support/vitest/selection.ts lists the files of each. The last line is `N passed, N failed`, to which a partial
# run adds what it has skipped. Further arguments go to vitest: `deploy/verify.sh --project unit`.
set -euo pipefail

# A failure before the tests counts as one failed test. The tests replace this shell, and with it the trap.
trap 'wait; printf "0 passed, 1 failed\n"' EXIT

. "$(dirname "$0")/prepare/prepare.sh"

build_and_lint() { need_packages && build && say "npm run lint" && npm run --silent lint; }

# choose SELECTIONS DESCRIPTION
choose() {
  export TSFLANNEL_TEST_SELECTION=$1
  say "$2"
}

# build_and_install INSTALLER: downloads mostly wait, so the build runs beside them.
build_and_install() {
  need_empty_top_cgroup
  build_and_lint &
  local building=$!
  "$1"
  need_engine
  need_debian_firewalls &
  local unpacking=$!
  need_debian_engines || true # the tests that start a missing one fail, the others run
  need_debian_compose || true
  need_debian_ssh || true
  wait "$unpacking"
  wait "$building"
}

install_for_default_run() {
  need_tools curl:curl ethtool:ethtool iperf3:iperf3 dnsmasq:dnsmasq-base \
    /usr/lib/cni/bridge:containernetworking-plugins "${move_tools[@]}"
}

install_for_full_run() {
  need_test_programs
  need_browser
  need_debian_nginx || true
  need_prometheus || true
}

prepare_default_run() {
  if need_test_machine; then
    choose default "Default run: lint, types, the fast tests, and the main scenarios with real kernels and Docker"
    build_and_install install_for_default_run
  else
    choose unprivileged,default "Default run without privileges: lint, types and the fast tests"
    build_and_lint
  fi
}

forget_test_modes
need_writable_folders
need_node
case ${1-} in
  --quick)
    shift
    choose quick "Quick run: lint, types, the unit tests and one cluster"
    build_and_lint ;;
  --unprivileged)
    shift
    choose unprivileged "Unprivileged run: lint, types, and all tests that need no privileges"
    build_and_lint ;;
  --full)
    shift
    need_test_machine
    build_and_install install_for_full_run ;;
  *) prepare_default_run ;;
esac
say "vitest run $*"
export TSFLANNEL_TEST_BUILT=1
exec node_modules/.bin/vitest run --reporter=default --reporter=./test/support/vitest/summary-reporter.ts "$@"
