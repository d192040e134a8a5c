#!/bin/bash
# Runs a command of this machine in a guest whose kernel, Linux 6.1, has WireGuard, and exits with its exit code:
#
#     test/guest/run.sh vitest run --project guest
#
# The guest is User-Mode Linux. It boots in a second and computes at full speed, but system calls and new processes are
# slow. It has one core and no network beyond its own namespaces, and sees this machine's files read-only.
set -euo pipefail
[ $# -gt 0 ] || { echo "usage: test/guest/run.sh COMMAND..." >&2; exit 2; }
directory=$PWD
. "$(dirname "$0")/../../deploy/prepare/prepare.sh"
need_guest

# The guest writes the command's exit code here.
shared=$(mktemp -d)
trap 'rm -rf "$shared"' EXIT
mkdir -p /etc/netns node_modules/.vite node_modules/.vite-temp
cat >"$shared/init" <<END
#!/bin/bash
$(export -p)
export PATH=${repository@Q}/node_modules/.bin:\$PATH TMPDIR=/run/tmp TSFLANNEL_TEST_GUEST=1
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
for folder in /run /etc/netns ${repository@Q}/node_modules/.vite{,-temp}; do mount -t tmpfs tmpfs "\$folder"; done
mkdir /run/tmp /run/shared
mount -t hostfs -o $shared hostfs /run/shared
ln -s /proc/self/fd /dev/fd
ip link set lo up
cd ${directory@Q}
${*@Q} </dev/null 2>&1 | cat >>/run/shared/output
echo "\${PIPESTATUS[0]}" >/run/shared/code
busybox poweroff -f
END
chmod +x "$shared/init"
: >"$shared/output"

# On its way out the kernel signals its whole process group, so it gets a session of its own. Each system call in the
# guest switches between processes here, which is quickest on one core and with priority over other work.
setpriv --pdeathsig TERM setsid taskset --cpu-list $((RANDOM % $(nproc))) nice -n -10 \
  sh -c '[ ! -e /proc/self/autogroup ] || echo -10 >/proc/self/autogroup; exec "$@"' sh \
  "$guest_kernel/linux" mem=3G rootfstype=hostfs ro init="$shared/init" uml_dir="$shared" con=null con0=null,fd:1 \
  </dev/null >"$shared/console" 2>&1 &
tail --follow --lines +1 --sleep-interval 0.2 --pid $! "$shared/output"
[ -s "$shared/code" ] || { tail --lines 40 "$shared/console" >&2; fail "The guest ended before its command did."; }
exit "$(cat "$shared/code")"
