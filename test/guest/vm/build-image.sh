#!/bin/bash
# Builds a Debian virtual machine with systemd, Docker and WireGuard in a directory: the disk root.img, the kernel, the
# initrd, and root's ssh key. The image holds everything that the machine needs, because it has no network access later.
# With "selinux" it is Debian 13 instead of 12, and has Debian's SELinux policy and labelled files.
set -euo pipefail
case $#:${2:-} in
  1: | 2:selinux) variant=${2:-} ;;
  *) echo "usage: test/guest/vm/build-image.sh DIR [selinux]" >&2; exit 2 ;;
esac
. "$(dirname "$0")/../../../deploy/prepare/prepare.sh"
need_tools qemu-system-x86_64:qemu-system-x86 qemu-img:qemu-utils mmdebstrap:mmdebstrap mkfs.ext4:e2fsprogs ssh:openssh-client
# The image is rebuilt when this script changes.
! cmp -s "$0" "$1/recipe" || exit 0

[ ! -e "$1" ] || [ -e "$1/root.img" ] || rmdir "$1"
mkdir -p "$(dirname "$1")"
new=$(mktemp -d "$1.XXXXXX")
trap 'rm -rf "$new"' EXIT
root=$new/root
say "a Debian machine in $1"
packages=systemd-sysv,systemd-resolved,udev,dbus,kmod,procps,iproute2,iputils-ping,openssh-server,libstdc++6,libatomic1
packages+=,linux-image-cloud-amd64,initramfs-tools,zstd,busybox-static
packages+=,docker.io,iptables,nftables,wireguard-tools,iperf3,tcpdump
if [ "$variant" = selinux ]; then
  packages+=,docker-cli,selinux-policy-default,policycoreutils,auditd
  mmdebstrap --quiet --variant=minbase --include="$packages" trixie "$root" "$(debian_mirror)"
else
  mmdebstrap --quiet --variant=minbase --include="$packages" bookworm "$root"
fi

ssh-keygen -q -t ed25519 -N '' -f "$new/key"
install -D -m 600 "$new/key.pub" "$root/root/.ssh/authorized_keys"
echo machine >"$root/etc/hostname"
echo '127.0.0.1 localhost machine' >"$root/etc/hosts"
echo '/dev/vda / ext4 noatime 0 1' >"$root/etc/fstab"
# The addresses of qemu's user network.
printf '[Match]\nType=ether\nKind=!*\n[Network]\nAddress=10.0.2.15/24\nGateway=10.0.2.2\nDNS=10.0.2.3\n' \
  >"$root/etc/systemd/network/10-wire.network"
# The optional second interface, which connects two machines (machine.ts).
for n in 1 2; do
  printf '[Match]\nMACAddress=52:54:00:99:01:0%s\n[Network]\nAddress=10.99.1.%s/24\n' $n $n \
    >"$root/etc/systemd/network/05-lan$n.network"
done
ln -sf /run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
systemctl --quiet --root="$root" enable systemd-networkd systemd-resolved ssh
systemctl --quiet --root="$root" mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service
if [ "$variant" = selinux ]; then
  sed -i 's/^SELINUX=.*/SELINUX=enforcing/' "$root/etc/selinux/config"
  # Labels are extended attributes, which this host can write without SELinux. mkfs.ext4 copies them.
  chroot "$root" setfiles -F -m /etc/selinux/default/contexts/files/file_contexts /
fi

cp "$root"/boot/vmlinuz-* "$new/vmlinuz"
cp "$root"/boot/initrd.img-* "$new/initrd.img"
truncate --size 6G "$new/root.img"
mkfs.ext4 -q -d "$root" "$new/root.img"
cp "$0" "$new/recipe"
rm -rf "$root" "$1"
mv -T "$new" "$1"
