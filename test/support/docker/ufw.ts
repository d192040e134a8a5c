/** The ufw that `need_ufw` of deploy/prepare/prepare.sh unpacks. */
import { type DebianRoot, PROGRAM } from './debian-root.ts';

/** Installs and enables it, with tsflannel's application open to the hosts. It does not return after a boot. */
export async function installUfw(root: DebianRoot): Promise<void> {
  await startUfw(root, 'ufw allow from 10.99.1.0/24 to any app tsflannel');
}

/** Installs and enables it after a shell line that may add rules. */
export async function startUfw(root: DebianRoot, rules: string): Promise<void> {
  await root.shell(`
    tar --create --directory /var/cache/tsflannel-ufw/bookworm etc lib usr |
      tar --extract --keep-directory-symlink --skip-old-files --directory /
    cp -r /usr/share/ufw/iptables/* /usr/share/ufw/ufw.conf ${PROGRAM}/deploy/host/etc/ufw/* /etc/ufw
    sed -i '/^IPT_SYSCTL/d; s/^IPV6=.*/IPV6=no/' /etc/default/ufw
    sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' /etc/ufw/ufw.conf
    ${rules}
    ufw --force enable
    iptables -S INPUT | grep -e '-P INPUT DROP'`);
}
