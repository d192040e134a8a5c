/**
 * Turns settings of this host that work against the container network into warnings, each with what to do. They are not
 * errors, because the agent repairs what other programs change. Pure.
 */
import type { Problem } from '../../api/status.ts';
import type { OpenPorts } from './formats.ts';
import {
  type DeviceSettings,
  type FirewallSettings,
  type HostNeeds,
  type HostSettings,
  ipv4Ifaces,
} from './host-settings.ts';

export function checkHostSettings(found: HostSettings, needs: HostNeeds): readonly Problem[] {
  return [
    ...checkNetworkd(found),
    ...checkNetworkManager(found),
    ...found.devices.flatMap((device) => checkMac(device, needs)),
    ...checkForwarding(found, needs),
    ...checkReversePath(found, needs),
    ...checkAdvertisements(found, needs),
    ...found.firewalls.flatMap((firewall) => checkFirewall(firewall, needs)),
  ];
}

function warning(code: string, text: string, fix: string): readonly Problem[] {
  return [{ code, severity: 'warning', text, fix }];
}

function checkNetworkd({ networkd }: HostSettings): readonly Problem[] {
  if (networkd === null) return [];
  const { keepsRoutes, keepsRules } = networkd;
  const what = [...(keepsRoutes ? [] : ['routes']), ...(keepsRules ? [] : ['routing rules'])].join(' and ');
  if (what === '') return [];
  return warning(
    'networkd-foreign-routes',
    `systemd-networkd removes the ${what} of other programs, ours too, when it starts or an interface comes up.`,
    'Install tsflannel.conf into /etc/systemd/networkd.conf.d (ManageForeignRoutes=no, ManageForeignRoutingPolicyRules=no) and run "systemctl restart systemd-networkd".',
  );
}

function checkNetworkManager({ networkManager }: HostSettings): readonly Problem[] {
  if (networkManager === null || networkManager.length === 0) return [];
  return warning(
    'network-manager-device',
    `NetworkManager manages ${networkManager.join(' and ')}, and may change its address, MAC or state.`,
    'Install tsflannel.conf into /etc/NetworkManager/conf.d (unmanaged-devices) and run "nmcli general reload".',
  );
}

function checkMac({ name, mac, linkFile, macPolicy }: DeviceSettings, needs: HostNeeds): readonly Problem[] {
  const announced = needs.devices.find((device) => device.name === name)?.mac;
  if (mac === null || announced === undefined || mac === announced) return [];
  const byUdev = macPolicy !== null && macPolicy !== 'none';
  return warning(
    'device-mac-changed',
    `${name} has the MAC ${mac} and not ${announced}, which the other hosts send to${byUdev ? `: ${linkFile} lets udev choose one (MACAddressPolicy=${macPolicy})` : ''}.`,
    byUdev
      ? 'Install 50-tsflannel.link into /etc/systemd/network and run "udevadm control --reload".'
      : 'Find the program that changes it with "ip monitor link", and configure it to leave this device alone.',
  );
}

function checkForwarding({ sysctls }: HostSettings, needs: HostNeeds): readonly Problem[] {
  const keys = [
    ...(needs.ipv4 ? ['net/ipv4/ip_forward'] : []),
    ...ipv4Ifaces(needs).map((iface) => `net/ipv4/conf/${iface}/forwarding`),
    ...(needs.ipv6 ? ['net/ipv6/conf/all/forwarding'] : []),
  ];
  const key = keys.find((each) => sysctls[each] === '0');
  if (key === undefined) return [];
  return warning(
    'forwarding-off',
    `Forwarding is off (${setting(key)} is 0), so packets from other hosts do not reach containers.`,
    `Find what turned it off (a file in /etc/sysctl.d, a hardening script), and set ${setting(key)} to 1.`,
  );
}

/** Warns of strict rp_filter (1). The kernel uses the greater of the interface's value and that for all interfaces. */
function checkReversePath({ sysctls }: HostSettings, needs: HostNeeds): readonly Problem[] {
  const key = (iface: string): string => `net/ipv4/conf/${iface}/rp_filter`;
  const value = (iface: string): number => Number(sysctls[key(iface)] ?? 0);
  // A device that does not exist has no value.
  const strict = ipv4Ifaces(needs).find(
    (iface) => key(iface) in sysctls && Math.max(value('all'), value(iface)) === 1,
  );
  if (strict === undefined) return [];
  const by = setting(key(value(strict) === 1 ? strict : 'all'));
  return warning(
    'strict-reverse-path',
    `${by} is 1, so ${strict} drops packets whose answers leave by another interface, which happens when a path changes on one host first.`,
    `Set ${setting(key(strict))} to 2, and find what sets it to 1 (a file in /etc/sysctl.d).`,
  );
}

function checkAdvertisements({ sysctls }: HostSettings, { ipv6, iface }: HostNeeds): readonly Problem[] {
  const key = `net/ipv6/conf/${iface}/accept_ra`;
  if (!ipv6 || sysctls[key] !== '1' || sysctls['net/ipv6/conf/all/forwarding'] !== '1') return [];
  return warning(
    'router-advertisements-ignored',
    `${setting(key)} is 1, and with forwarding on the kernel then ignores router advertisements: ${iface} loses a default route or address that came from one.`,
    `Set ${setting(key)} to 2, or give ${iface} its IPv6 address and route by configuration.`,
  );
}

function checkFirewall(
  { program, open }: FirewallSettings,
  { port, tunnelPort }: HostNeeds,
): readonly Problem[] {
  const needed = [
    { protocol: 'tcp', port },
    { protocol: 'udp', port },
    ...(tunnelPort === null ? [] : [{ protocol: 'udp', port: tunnelPort }]),
  ];
  const closed = needed
    .filter((need) => !open.some((range) => isOpen(range, need.protocol, need.port)))
    .map((need) => `${need.protocol.toUpperCase()} ${need.port}`);
  if (closed.length === 0) return [];
  const fix = {
    firewalld: 'Run "firewall-cmd --permanent --add-service=tsflannel" and "firewall-cmd --reload".',
    ufw: 'Run "ufw allow from NETWORK-OF-THE-HOSTS to any app tsflannel".',
  };
  return warning(
    'host-firewall-closed',
    `${program} is on, and its configuration opens ${closed.join(', ')} to no other host.`,
    `${fix[program]} That opens the default ports of the agents and of vxlan; for other ports, such as WireGuard's, add a rule of your own.`,
  );
}

function isOpen(range: OpenPorts, protocol: string, port: number): boolean {
  return (range.protocol === 'any' || range.protocol === protocol) && range.from <= port && port <= range.to;
}

/** A path below /proc/sys in the notation of `sysctl`, in which a dot in an interface name becomes a slash. */
function setting(path: string): string {
  return path
    .split('/')
    .map((part) => part.replaceAll('.', '/'))
    .join('.');
}
