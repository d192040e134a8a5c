/** Starts Debian's firewalld on a host with systemd, from the packages that deploy/prepare/prepare.sh has unpacked. */
import { type DebianRoot, PROGRAM } from './debian-root.ts';

const UNPACKED = '/var/cache/tsflannel-firewalld';
/** The root of `need_newest_root`, in which NetworkManager, firewalld and Docker are installed but not enabled. */
export const NEWEST_ROOT = '/var/cache/tsflannel-newest-root';

/** firewalld is pure Python, so every release runs with the libraries of Debian 12. The host needs that release's nft. */
export async function startFirewalld(root: DebianRoot, release = 'bookworm'): Promise<void> {
  await root.shell(`
    for release in ${release} bookworm; do
      cd ${UNPACKED}/$release
      tar --create */ | tar --extract --keep-directory-symlink --skip-old-files --directory /
    done
    ldconfig
    ln -sf org.fedoraproject.FirewallD1.server.policy.choice /usr/share/polkit-1/actions/org.fedoraproject.FirewallD1.policy
    cp -r ${PROGRAM}/deploy/host/usr/lib/firewalld /usr/lib
    systemctl --quiet enable --now firewalld`);
}

/** For a host with NEWEST_ROOT. With these settings systemd starts D-Bus first, and waits until firewalld responds. */
export async function startNewestFirewalld(root: DebianRoot): Promise<void> {
  await root.shell(`
    printf '[Service]\\nType=dbus\\nBusName=org.fedoraproject.FirewallD1\\n' |
      install -D -m 644 /dev/stdin /etc/systemd/system/firewalld.service.d/lab.conf
    systemctl daemon-reload
    systemctl --quiet enable --now firewalld`);
}
