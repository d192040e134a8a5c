/** Starts Debian's firewalld on a host with systemd, from the packages that deploy/prepare.sh has unpacked. */
import { type DebianRoot, PROGRAM } from './debian-root.ts';

const UNPACKED = '/var/cache/tsflannel-firewalld';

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
