#!/bin/bash
# Runs a command of this machine in QEMU on the kernel of build.sh, and exits with its exit code:
#
#     test/guest/vm/lean-kernel/run.sh iptables -m conntrack --help
#
# The guest has one core and no network beyond its own namespaces, and sees this machine's files read-only.
# GUEST_KERNEL names the folder of another kernel of build.sh, and GUEST_DEVICES has further options for QEMU.
set -euo pipefail
[ $# -gt 0 ] || { echo "usage: test/guest/vm/lean-kernel/run.sh COMMAND..." >&2; exit 2; }
directory=$PWD kernel=${GUEST_KERNEL:-/var/cache/tsflannel-lean-kernel}
. "$(dirname "$0")/../../../../deploy/prepare/prepare.sh"
[ -n "${GUEST_KERNEL:-}" ] || need_lean_kernel
read -ra devices <<<"${GUEST_DEVICES:-}"

files=$(mktemp -d)
trap 'rm -rf "$files"' EXIT
# The guest's processor needs a compile cache of its own.
cache=$repository/dist/src/compile-cache
mkdir -p /etc/netns "$cache"
cat >"$files/command" <<END
export PATH=${PATH@Q} HOME=/run TMPDIR=/run
mount -t tmpfs tmpfs ${cache@Q}
ip link set lo up
cd ${directory@Q}
${*@Q}
END
cat >"$files/init" <<END
#!/bin/busybox sh
/bin/busybox mkdir /host /proc /sbin
/bin/busybox --install -s /bin
ln -s /bin/busybox /sbin/modprobe
mount -t proc proc /proc
modprobe -a virtio_pci 9pnet_virtio 9p crc32c_generic virtio_net e1000
mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /host
mount -t proc proc /host/proc
mount -t sysfs sysfs /host/sys
mount -t cgroup2 cgroup2 /host/sys/fs/cgroup
mount -t devtmpfs devtmpfs /host/dev
for folder in run etc/netns; do mount -t tmpfs tmpfs /host/\$folder; done
ln -s /proc/self/fd /host/dev/fd
ln -s /proc/self/fd/0 /host/dev/stdin
{ chroot /host /bin/bash $files/command </host/dev/null; echo "exit code: \$?"; } 2>&1 | cat
poweroff -f
END
chmod +x "$files/init"
# The kernel unpacks one archive after the other.
cd "$files"
echo init | busybox cpio -o -H newc 2>/dev/null | cat "$kernel/modules.cpio" - >initrd

# The guest's clock advances by a nanosecond for each instruction, so slow emulation makes no timeout expire.
# With address randomisation, QEMU would translate a program again at each start.
setpriv --pdeathsig KILL qemu-system-x86_64 -cpu Westmere -m 2000 -nodefaults -no-reboot -display none -serial stdio \
  -icount shift=0 -kernel "$kernel/vmlinuz" -initrd initrd -append 'console=ttyS0 quiet panic=-1 mitigations=off norandmaps' \
  -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap "${devices[@]}" </dev/null | tee console
code=$(sed -n 's/^exit code: \([0-9]*\).*/\1/p' console)
[ -n "$code" ] || fail "The guest ended before its command did."
exit "$code"
