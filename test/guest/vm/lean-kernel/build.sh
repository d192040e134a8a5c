#!/bin/bash
# Builds a lean kernel in a directory: Debian 13's vmlinuz, and modules.cpio with busybox and the kernel's modules for
# networking and 9p. Like RHEL 10 without kernel-modules-extra, it lacks nft_compat, x_tables, ip_set and br_netfilter.
set -euo pipefail
[ $# = 1 ] || { echo "usage: test/guest/vm/lean-kernel/build.sh DIR" >&2; exit 2; }
directory=$(realpath -m "$1")
recipe=$(sha256sum <"$0")
. "$(dirname "$0")/../../../../deploy/prepare/prepare.sh"
need_tools qemu-system-x86_64:qemu-system-x86 depmod:kmod xz:xz-utils
# The files are rebuilt when this script changes.
! grep -qsxF "$recipe" "$directory/recipe" || exit 0

# The first package only depends on the current kernel, which the pattern selects.
releases=trixie need_unpacked "$directory" linux-image-amd64 '?reverse-depends(?exact-name(linux-image-amd64))'
package=$directory/trixie
version=$(ls "$package/usr/lib/modules")
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

say "a kernel without the modules of iptables in $directory"
modules=$root/lib/modules/$version
mkdir -p "$modules" "$root/bin"
cp "$(command -v busybox)" "$root/bin/"
cd "$package/usr/lib/modules/$version"
cp -r --parents modules.* kernel/{lib,crypto}/*crc* kernel/fs/{9p,netfs} kernel/drivers/{virtio,net/{veth,vxlan}*} \
  kernel/net/{802,9p,bridge,ipv4,ipv6,llc,netfilter,sched} "$modules"
for name in nft_compat x_tables 'xt_*' 'ip*t_*' 'ip*table*' 'arp*' 'ebt*' 'ip_set*' 'em_ip*' br_netfilter; do
  find "$modules" -type f -name "$name.ko*" -delete
done
# Unpacking a module at each load would be slow under emulation.
find "$modules" -name '*.xz' -exec xz --decompress {} +
depmod --basedir "$root" "$version"

cd "$root"
find . | busybox cpio -o -H newc >"$directory/modules.cpio"
cp "$package"/boot/vmlinuz-* "$directory/vmlinuz"
echo "$recipe" >"$directory/recipe"
