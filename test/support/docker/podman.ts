/** Installs Debian's Podman on a host with systemd, from the packages that deploy/prepare/prepare.sh has unpacked. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { DebianRoot } from './debian-root.ts';

const UNPACKED = '/var/cache/tsflannel-podman';

/** The test host has no cgroup controllers and no registry, and its files are in an overlay already. */
const SETTINGS = `
  cat >/etc/containers/containers.conf <<END
[containers]
cgroups = "disabled"
default_ulimits = []
[engine]
runtime = "crun"
[network]
network_backend = "netavark"
END
  printf '[storage]\\ndriver = "vfs"\\nrunroot = "/run/containers/storage"\\ngraphroot = "/var/lib/containers/storage"\\n' >/etc/containers/storage.conf`;

const IMAGE = `
  mkdir -p /root/image/bin
  cp /bin/busybox /root/image/bin
  for applet in sh cat ip nc nslookup ping sleep httpd wget; do ln -s busybox /root/image/bin/$applet; done
  tar --create --directory /root/image bin | podman import --quiet - busybox`;

/** Installs the Podman of a Debian release with the image `busybox`. Its socket is not enabled yet. */
export async function installPodman(root: DebianRoot, release: string): Promise<void> {
  const files = join(UNPACKED, release);
  if (!existsSync(files)) throw new Error(`${files} is missing; run "test/long.sh podman", which fetches it`);
  await root.shell(`
    rm -f /usr/sbin/dockerd /usr/bin/dockerd /usr/lib/systemd/system/docker.*
    cd ${files}
    # Podman does not use libgio, and Debian 13's would keep firewalld from starting.
    tar --create --exclude='libgio-*' --exclude=usr/share/doc --exclude=usr/share/man --exclude=podman-testing $(ls -d etc lib usr 2>/dev/null) |
      tar --extract --keep-directory-symlink --directory /
    ldconfig
    systemctl daemon-reload`);
  await root.shell(SETTINGS);
  await root.shell(IMAGE);
}
