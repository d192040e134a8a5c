#!/bin/bash
# Builds a lean kernel in a directory: the vmlinuz of a Debian release, by default 13, and modules.cpio with busybox and the
# kernel's modules for networking and 9p. Like RHEL 10 without kernel-modules-extra, it lacks nft_compat, x_tables, ip_set
# and br_netfilter, unless the last argument is "iptables".
set -euo pipefail
[[ $# = [123] ]] || { echo "usage: test/guest/vm/lean-kernel/build.sh DIR [RELEASE [iptables]]" >&2; exit 2; }
directory=$(realpath -m "$1") release=${2:-trixie}
omitted=(nft_compat x_tables 'xt_*' 'ip*t_*' 'ip*table*' 'arp*' 'ebt*' 'ip_set*' 'em_ip*' br_netfilter)
[ "${3:-}" != iptables ] || omitted=()
recipe=$(sha256sum <"$0")
. "$(dirname "$0")/../../../../deploy/prepare/prepare.sh"
need_tools qemu-system-x86_64:qemu-system-x86 depmod:kmod xz:xz-utils
# The files are rebuilt when this script changes.
! grep -qsxF "$recipe" "$directory/recipe" || exit 0

# The first package only depends on the current kernel, which the pattern selects.
releases=$release need_unpacked "$directory" linux-image-amd64 '?reverse-depends(?exact-name(linux-image-amd64))'
package=$directory/$release
all_modules=$(find "$package" -type d -path '*/lib/modules' -prune)
version=$(ls "$all_modules")
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

say "a lean kernel in $directory"
modules=$root/lib/modules/$version
mkdir -p "$modules" "$root/bin"
cp "$(command -v busybox)" "$root/bin/"
cd "$all_modules/$version"
shopt -s nullglob
cp -r --parents modules.* kernel/{lib,crypto}/*crc* kernel/lib/dim* kernel/fs/{9p,netfs,fscache*} kernel/drivers/virtio \
  kernel/drivers/net/{{veth,vxlan,virtio_net,net_failover}*,ethernet/intel/e1000} \
  kernel/net/{802,9p,bridge,core,ipv4,ipv6,llc,netfilter,sched,xfrm} "$modules"
for name in "${omitted[@]}"; do
  find "$modules" -type f -name "$name.ko*" -delete
done
# Unpacking a module at each load would be slow under emulation.
find "$modules" -name '*.xz' -exec xz --decompress {} +
depmod --basedir "$root" "$version"

cd "$root"
find . | busybox cpio -o -H newc >"$directory/modules.cpio"
cp "$package"/boot/vmlinuz-* "$directory/vmlinuz"
echo "$recipe" >"$directory/recipe"
