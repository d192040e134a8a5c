#!/usr/bin/env bash
# Installs what is missing, builds (which checks all types), lints and runs the regular suite; test/long.sh has the rest.
# The last line is `N passed, N failed`. Arguments go to vitest: `deploy/verify.sh --project unit`.
set -euo pipefail

# A failure before the tests counts as one failed test. The tests replace this shell, and with it the trap.
trap 'wait; printf "0 passed, 1 failed\n"' EXIT

. "$(dirname "$0")/prepare.sh"
need_test_machine
need_root
need_empty_top_cgroup
# Downloads mostly wait, so the build runs beside them.
{ need_packages && build && say "npm run lint" && npm run --silent lint; } &
building=$!
need_tools curl:curl systemd-analyze:systemd groff:groff-base zsh:zsh fish:fish iperf3:iperf3 ethtool:ethtool dnsmasq:dnsmasq-base chromium:chromium musl-gcc:musl-tools /usr/lib/cni/bridge:containernetworking-plugins
need_engine
need_debian_firewalls &
unpacking=$!
need_debian_engines || true # the tests that start a missing one fail, the others run
need_debian_compose || true
need_debian_nginx || true
need_prometheus || true
wait "$unpacking"
wait "$building"
say "vitest run $*"
exec node_modules/.bin/vitest run --reporter=default --reporter=./test/support/summary-reporter.ts "$@"
