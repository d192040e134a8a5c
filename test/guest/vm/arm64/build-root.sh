#!/bin/bash
# Builds a small Debian for arm64 in a directory: the kernel vmlinuz, and the root file system root.cpio. The packages are
# only unpacked, because their scripts would have to run under emulation.
set -euo pipefail
[ $# = 3 ] || { echo "usage: test/guest/vm/arm64/build-root.sh DIR RELEASE KERNEL-PACKAGE" >&2; exit 2; }
directory=$(realpath -m "$1") release=$2 kernel=$3
recipe="$release $kernel $(sha256sum <"$0")"
. "$(dirname "$0")/../../../../deploy/prepare/prepare.sh"
need_tools qemu-system-aarch64:qemu-system-arm mmdebstrap:mmdebstrap depmod:kmod
# The root is rebuilt when this script or its arguments change.
! grep -qsxF "$recipe" "$directory/recipe" || exit 0

mkdir -p "$directory"
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
say "Debian $release for arm64 in $directory"
[ -n "$(debian_mirror)" ] || apt-get update -qq
packages=$kernel,base-files,dash,coreutils,util-linux,mount,kmod,procps,busybox-static,libstdc++6,libatomic1
packages+=,iproute2,iputils-ping,nftables,iptables,netbase,ncurses-base
mmdebstrap --quiet --variant=extract --architectures=arm64 --include="$packages" "$release" "$root" "$(debian_mirror)"

cd "$root"
rm -f "$directory/recipe"
mv boot/vmlinuz-* "$directory/vmlinuz"
# The root is held in memory, and the machine has no hardware that needs a module.
version=$(ls lib/modules)
modules=lib/modules/$version/kernel
rm -rf boot usr/share/{doc,locale,man} usr/lib/linux-image-* "$modules"/{fs,sound}
find "$modules/drivers" -type f ! -name 'veth.*' ! -name 'vxlan.*' ! -name 'wireguard.*' ! -name 'dummy.*' -delete

# What the packages' scripts would have done.
depmod --basedir . "$version"
for program in {iptables,ip6tables}{,-save,-restore}; do ln -s xtables-nft-multi "usr/sbin/$program"; done
rm -rf var/run
ln -s /run var/run

find . | busybox cpio -o -H newc >"$directory/root.cpio"
echo "$recipe" >"$directory/recipe"
