/** Starts a real NetworkManager on a host with systemd, whose files are those of NEWEST_ROOT or DEBIAN_12_ROOT. */
import type { DebianRoot } from './debian-root.ts';

/** The root of `need_debian12_root`, with the same packages as NEWEST_ROOT. */
export const DEBIAN_12_ROOT = '/var/cache/tsflannel-debian12-root';
export const NETWORKING_OFF_AND_ON =
  'nmcli networking off; nmcli networking on; nm-online --quiet --timeout=60';

/**
 * Without udev, the newest NetworkManager may call its start complete before it has activated a bridge's profile, and
 * Docker then gets there first. This unit activates it in time, unless a configuration file has a say about docker0.
 */
export const ACTIVATE_DOCKER0 = `
  cat >/etc/systemd/system/lab-docker0.service <<END
[Unit]
After=NetworkManager-wait-online.service
Before=network-online.target
[Service]
Type=oneshot
ExecStart=-sh -c 'NetworkManager --print-config | grep -q "^[^#].*docker0" || nmcli --wait 10 connection up docker0'
[Install]
WantedBy=multi-user.target
END
  systemctl --quiet enable lab-docker0`;

/** The files that 0.10.0 wrote. */
export const FORMER_DEVICES_TEXT = `# NetworkManager must not manage tsflannel's tunnels (flannel*) or the bridges of its Docker networks (tsfl0, tsfl-*).
# This takes effect with \`nmcli general reload\`, or at NetworkManager's next start.

[keyfile]
unmanaged-devices+=interface-name:flannel*;interface-name:tsfl0;interface-name:tsfl-*
`;
export const FORMER_DOCKER0_TEXT = `# Written by tsflannel while docker0 has the subnet of this host. Empty this file to let NetworkManager manage docker0.

[keyfile]
unmanaged-devices+=interface-name:docker0
`;

/** Hands eth0 to NetworkManager, also for later boots. `address` has a prefix length, and `zone` is firewalld's. */
export async function startNetworkManager(
  root: DebianRoot,
  address: string,
  gateway: string,
  zone = '',
): Promise<void> {
  await root.shell(`
    ${networkManagerScript(address, gateway, zone)}
    systemctl --quiet enable lab
    systemctl --quiet enable --now NetworkManager
    nm-online --quiet --timeout=60 || { journalctl --unit=NetworkManager; exit 1; }`);
}

export async function isManaged(root: DebianRoot, device: string): Promise<boolean> {
  return !(await root.shell(`nmcli --get-values GENERAL.STATE device show ${device}`)).includes('unmanaged');
}

/** The lab has no udev. NetworkManager does not wait for it if /sys is read-only, but then lacks its rule to ignore veths. */
function networkManagerScript(address: string, gateway: string, zone: string): string {
  return `
    cat >/etc/systemd/system/lab.service <<END
[Unit]
Before=NetworkManager.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount -o remount,bind,ro /sys
ExecStart=ip address flush dev eth0 scope global
[Install]
RequiredBy=NetworkManager.service
END
    cat >/etc/NetworkManager/NetworkManager.conf <<END
[main]
plugins=keyfile
no-auto-default=*
dns=none
hostname-mode=none
[device-uplink]
match-device=interface-name:eth0
managed=1
keep-configuration=no
[device-containers]
match-device=interface-name:veth*
managed=0
END
    install -m 600 /dev/stdin /etc/NetworkManager/system-connections/lan.nmconnection <<END
[connection]
id=lan
type=ethernet
interface-name=eth0
${zone && `zone=${zone}`}
[ipv4]
method=manual
address1=${address},${gateway}
[ipv6]
method=link-local
END`;
}
