#!/usr/bin/env bash
# Shows tsflannel on this one machine: four hosts made from network namespaces, three on one L2 and the fourth behind a
# router, one `init`, three `join`s, real Docker engines on two of them, and every container reaching every other.
# Installs what is missing (apt, npm), builds, and removes the hosts at the end. Nothing of the machine's own network
# is touched. Without root it runs in a user namespace, and without Docker.
set -euo pipefail

usage() {
  cat <<'END'
usage: deploy/demo.sh [--keep] [--loop N] [--no-docker]

  --keep       leave the hosts, and print how to enter and remove them
  --loop N     show it N times in a row; stop at the first failure
  --no-docker  plain network namespaces as containers on all hosts

Without root, the demo runs in a user namespace with --no-docker. --keep then opens a shell
in that namespace, and the hosts last until you leave it.

exit code: 0 every container reached every other, 1 one did not, 2 mistyped option,
           3 all reached but no Docker engine was to be had
END
}

docker=yes
arguments=("$@")
while [ $# -gt 0 ]; do
  case $1 in
    --keep) ;;
    --no-docker) docker=no ;;
    --loop)
      [[ ${2-} =~ ^[1-9][0-9]*$ ]] || { usage >&2; exit 2; }
      shift
      ;;
    --help | -h) usage; exit ;;
    *) printf 'unknown option: %s\n\n' "$1" >&2; usage >&2; exit 2 ;;
  esac
  shift
done

. "$(dirname "$0")/prepare/prepare.sh"

explain_no_namespaces() {
  cat >&2 <<END
The demo needs network namespaces, and cannot create them here: $1

On Linux, run it as root:

  sudo env "PATH=\$PATH" deploy/demo.sh

Or in a privileged container, from the root of the clone:

  docker run --rm --init --privileged --volume "\$PWD:/clone:ro" node:26-bookworm \\
    sh -c 'cp -R /clone /demo && rm -rf /demo/node_modules && /demo/deploy/demo.sh --no-docker'
END
  if grep -qsx 1 /proc/sys/kernel/apparmor_restrict_unprivileged_userns; then
    cat >&2 <<END

AppArmor restricts user namespaces on this machine. To allow them for all users until the next boot:

  sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
END
  fi
  return 1
}

need_user_namespace() {
  local error
  [ "$(uname)" = Linux ] || explain_no_namespaces 'this is not Linux'
  need_programs unshare:util-linux mount:mount
  # `ip netns exec` mounts /sys, which some containers forbid although they allow the namespace.
  error=$(test/lab/demo/in-user-namespace.sh mount -t sysfs -o ro sysfs /sys 2>&1) || explain_no_namespaces "$error"
}

demo=(node dist/test/lab/demo/demo.js)
if is_privileged; then
  need_tools
  if [ "$docker" = yes ]; then
    need_engine || say "Cannot install Docker; the demo continues without it"
  fi
else
  need_user_namespace
  need_programs "${lab_tools[@]}"
  demo=(test/lab/demo/in-user-namespace.sh "${demo[@]}" --user-namespace)
fi
need_writable_folders
need_node
need_packages
build
exec "${demo[@]}" ${arguments[@]+"${arguments[@]}"}
