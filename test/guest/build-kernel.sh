#!/bin/bash
# Builds Debian's Linux 6.1 as User-Mode Linux, in DIR/linux. Debian's own build of that lacks WireGuard and most of
# nftables. The kernel is rebuilt when its options change, which takes about eight minutes on two cores.
set -euo pipefail
[ $# = 1 ] || { echo "usage: test/guest/build-kernel.sh DIR" >&2; exit 2; }
. "$(dirname "$0")/../../deploy/prepare/prepare.sh"
options=$({ grep -v '^#' test/guest/kernel.config | xargs printf 'CONFIG_%s=y\n'; echo CONFIG_KERNEL_STACK_ORDER=4; } | sort)
[ "$options" != "$(cat "$1/options" 2>/dev/null)" ] || exit 0

need_tools gcc:gcc gcc-12:gcc-12 make:make flex:flex bison:bison bc:bc xz:xz-utils
mkdir -p "$1"
work=$(mktemp -d "$1/build.XXXXXX")
trap 'rm -rf "$work"' EXIT
releases=bookworm need_unpacked "$work" linux-source-6.1
say "a User-Mode Linux kernel in $1"
tar -C "$work" -xf "$work/bookworm/usr/src/linux-source-6.1.tar.xz"
# A processor with AMX has more registers than this kernel has room for, so no process would start. They also need larger stacks.
sed -i 's/HOST_FP_SIZE, 2696/HOST_FP_SIZE, 11008/' "$work/linux-source-6.1/arch/x86/um/user-offsets.c"
echo "$options" >"$work/options"
# GCC 16 clears the pointer to the current task while it switches tasks, and a signal at that moment hangs the guest.
build=(make --silent -C "$work/linux-source-6.1" ARCH=um CC=gcc-12)
"${build[@]}" allnoconfig KCONFIG_ALLCONFIG="$work/options"
"${build[@]}" --jobs "$(nproc)" linux
mv "$work/linux-source-6.1/linux" "$work/options" "$1"
