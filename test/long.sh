#!/usr/bin/env bash
# The long tests in pieces of about an hour or less. A piece that has passed is not run again for the same commit, so after
# an interruption or a failure the same command continues. `test/long.sh soak docker` runs these pieces alone, in any case,
# and `test/long.sh --list` prints their names.
set -euo pipefail
cd "$(dirname "$0")/.."

# Name, then what vitest is given. The simulator takes fresh seeds each time.
pieces=(
  'storage --project storage'
  'fuzz --project fuzz'
  'properties test/unit/raft test/unit/cluster/state'
  'killed --project lab test/lab/kernel/killed.test.ts'
  'paths --project sim test/sim/paths.test.ts test/sim/endpoints.test.ts'
  'mutants --project sim test/mutants'
  'linearizability --project linearizability'
  "docker --project docker $(find test/docker -name '*.test.ts' ! -name 'clustered*' ! -name compose.test.ts ! -name differential.test.ts ! -name examples.test.ts ! -name failover.test.ts ! -name guides.test.ts ! -name https.test.ts ! -name patching.test.ts ! -name podman.test.ts ! -name 'ports*' ! -name restarts.test.ts ! -name 'restricted*' ! -name traefik.test.ts ! -name why.test.ts | sort | xargs)"
  'compose --project docker test/docker/compose.test.ts test/docker/examples.test.ts'
  'guides --project docker test/docker/guides.test.ts test/docker/https.test.ts'
  'clustered --project docker test/docker/clustered.test.ts'
  'differential --project docker test/docker/differential.test.ts'
  'why --project docker test/docker/why.test.ts'
  'podman --project docker test/docker/podman.test.ts'
  'restarts --project docker test/docker/restarts.test.ts'
  "ports $(echo test/docker/ports*.test.ts)"
  "restricted $(echo test/docker/restricted*.test.ts) test/lab/firewall/policy.test.ts"
  'traefik --project docker test/docker/traefik.test.ts test/docker/patching.test.ts'
  'failover --project docker test/docker/failover.test.ts'
  'packages --project packages'
  'operations --project scenarios test/scenarios/operations.test.ts'
  'first-contact --project scenarios test/scenarios/first-contact.test.ts'
  'hostile-traffic --project scenarios test/scenarios/hostile-traffic.test.ts'
  'names --project scenarios test/scenarios/names.test.ts'
  'distributions --project scenarios test/scenarios/distributions.test.ts'
  'vpn --project scenarios test/scenarios/vpn.test.ts'
  'soak --project soak'
  'maintenance --project maintenance'
  'guest --project guest'
  'arm64 --project vm test/vm/arm64/arm64.test.ts'
  'vm-encryption --project vm test/vm/encryption.test.ts'
  'vm-named-networks --project vm test/vm/named-networks.test.ts'
  'vm-two-hosts --project vm test/vm/two-hosts.test.ts'
  'vm-rented-server --project vm test/vm/rented-server.test.ts'
  'vm-service --project vm test/vm/service.test.ts'
)
# These take every file that no piece above names, so that nothing which leaves the everyday run can be forgotten.
named=$(printf '%s\n' "${pieces[@]}" | grep -o 'test/[^ ]*')
rest() { find "$@" -name '*.test.ts' | grep -vF "$named" | sort | xargs; }
pieces+=("scenarios $(rest test/scenarios)" "upgrade $(rest test/upgrade)" "others $(rest test/{unit,lab,ui,released} test/sim/{catalog,checker,subnet}.test.ts)")
# The data plane and isolation once more, with the fast path on in every agent.
pieces+=("fast-path $(echo test/scenarios/{address-change,agent-death,allowed-sources,checksum-offload,foreign,ipv6,leave-down,mixed-mtu,path-proofs,paths,renumbering}.test.ts test/docker/{flush,isolation,restricted}.test.ts)")
for part in {1..10}; do pieces+=("simulator-$part --project sim test/sim/raft.test.ts"); done

if [ "${1:-}" = --list ]; then printf '%s\n' "${pieces[@]%% *}"; exit; fi
for name; do
  printf '%s\n' "${pieces[@]}" | grep -q "^$name " || { echo "There is no piece \"$name\". Pieces: ${pieces[*]%% *}" >&2; exit 2; }
done

passed=node_modules/.cache/tsflannel-long/$(git rev-parse HEAD)
# Files that were changed since the commit may break what had passed.
[ -z "$(git status --porcelain)" ] || rm -rf "$passed"
mkdir -p "$passed"
npm run --silent build
(. deploy/prepare.sh && need_debian_firewalls)

# A skipped test fails its piece.
unset TSFLANNEL_TEST_QUICK
reporters=(--reporter=default --reporter=./test/support/summary-reporter.ts)

failed=()
for piece in "${pieces[@]}"; do
  read -r name arguments <<<"$piece"
  if [ $# -gt 0 ]; then
    [[ " $* " == *" $name "* ]] || continue
  elif [ -e "$passed/$name" ]; then
    echo "==> $name has passed already"
    continue
  fi
  echo "==> $name"
  # The test says what is missing if this fails.
  if [ "$name" = podman ] || [ "$name" = restricted ]; then (. deploy/prepare.sh && need_debian_podman) || true; fi
  if [ "$name" = restricted ]; then (. deploy/prepare.sh && need_firewalld) || true; fi
  if [ "$name" = packages ]; then (. deploy/prepare.sh && need_debian_ssh) || true; fi
  if [ "$name" = ports ] || [ "$name" = guest ]; then (. deploy/prepare.sh && need_tools curl:curl && need_debian_nginx && need_debian_ssh) || true; fi
  if [ "$name" = ports ]; then (. deploy/prepare.sh && need_ufw && need_firewalld) || true; fi
  if [ "$name" = restarts ]; then (. deploy/prepare.sh && need_debian_nginx) || true; fi
  if [ "$name" = docker ]; then (. deploy/prepare.sh && need_prometheus) || true; fi
  if [ "$name" = compose ]; then (. deploy/prepare.sh && need_example_root && need_traefik) || true; fi
  if [ "$name" = traefik ] || [ "$name" = vm-rented-server ]; then (. deploy/prepare.sh && need_traefik) || true; fi
  if [ "$name" = guides ]; then (. deploy/prepare.sh && need_example_root && need_traefik && need_prometheus && need_pebble && need_debian_ssh) || true; fi
  if [ "$name" = clustered ]; then (. deploy/prepare.sh && need_clustered_programs) || true; fi
  if [ "$name" = failover ]; then (. deploy/prepare.sh && need_traefik && need_keepalived) || true; fi
  if [ "$name" = differential ]; then (. deploy/prepare.sh && need_docker_py) || true; fi
  if [ "$name" = differential ] || [ "$name" = restricted ]; then (. deploy/prepare.sh && need_traefik && need_current_compose) || true; fi
  vitest=(node_modules/.bin/vitest)
  if [ "$name" = guest ]; then vitest=(test/guest/run.sh vitest); fi
  if [ "$name" = fast-path ]; then export TSFLANNEL_TEST_FAST_PATH=1; else unset TSFLANNEL_TEST_FAST_PATH; fi
  # shellcheck disable=SC2086 # words, each an argument
  if TSFLANNEL_TEST_LONG=1 "${vitest[@]}" run "${reporters[@]}" $arguments; then touch "$passed/$name"; else failed+=("$name"); fi
done
[ ${#failed[@]} = 0 ] || { echo "failed: ${failed[*]}" >&2; exit 1; }
