/** Turns settings of this host that work against the container network into problems, each with what to do. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { assumedUplinks, uplinksOf } from '../../lib/net/uplinks.ts';
import { sysctlName } from '../../linux/proc/sysctl.ts';
import { DEFAULT_DEVICE } from '../../runtime/names.ts';
import type { FirewallFinding } from './closed-ports.ts';
import { checkForwarding } from './forwarding.ts';
import { type HostNeeds, ipv4Ifaces } from './host-needs.ts';
import type { DeviceSettings, HostSettings } from './host-settings.ts';

export function checkHostSettings(found: HostSettings, needs: HostNeeds): readonly Problem[] {
  return [
    ...checkNetworkd(found, needs),
    ...checkNetworkManager(found),
    ...found.devices.flatMap((device) => checkMac(device, needs)),
    ...checkForwarding(found.sysctls, needs),
    ...checkReversePath(found, needs),
    ...checkAdvertisements(found, needs),
    ...found.closedPorts.map(checkFirewall),
  ];
}

/**
 * Warns that systemd-networkd removes foreign routes, but only if they keep disappearing. Removing them is
 * networkd's default, and harmless while it is rare: the agent restores them at once.
 */
function checkNetworkd({ networkd }: HostSettings, { isContested }: HostNeeds): readonly Problem[] {
  if (networkd === null || !isContested) return [];
  const { keepsRoutes, keepsRules } = networkd;
  const removed = [...(keepsRoutes ? [] : ['routes']), ...(keepsRules ? [] : ['routing rules'])];
  if (removed.length === 0) return [];
  return [problem('networkd-foreign-routes', { removed })];
}

function checkNetworkManager({ networkManager }: HostSettings): readonly Problem[] {
  const devices = networkManager?.filter((name) => name !== DEFAULT_DEVICE) ?? [];
  return [
    ...(devices.length === 0 ? [] : [problem('network-manager-device', { devices })]),
    ...(networkManager?.includes(DEFAULT_DEVICE) ? [problem('network-manager-docker0', {})] : []),
  ];
}

function checkMac({ name, mac, linkFile, macPolicy }: DeviceSettings, needs: HostNeeds): readonly Problem[] {
  const announced = needs.devices.find((device) => device.name === name)?.mac;
  if (mac === null || announced === undefined || mac === announced) return [];
  const udev = macPolicy === null || macPolicy === 'none' ? null : { linkFile, policy: macPolicy };
  return [problem('device-mac-changed', { device: name, mac, announced, udev })];
}

/** Warns of strict rp_filter (1). The kernel uses the greater of the interface's value and that for all interfaces. */
function checkReversePath({ sysctls }: HostSettings, needs: HostNeeds): readonly Problem[] {
  const key = (iface: string): string => `net/ipv4/conf/${iface}/rp_filter`;
  const value = (iface: string): number => Number(sysctls[key(iface)] ?? 0);
  const ifaces = ipv4Ifaces(needs).filter((iface) => !assumedUplinks(needs).includes(iface));
  // A device that does not exist has no value.
  const strict = ifaces.find((iface) => key(iface) in sysctls && Math.max(value('all'), value(iface)) === 1);
  if (strict === undefined) return [];
  const strictSysctl = sysctlName(key(value(strict) === 1 ? strict : 'all'));
  return [
    problem('strict-reverse-path', { iface: strict, strictSysctl, ifaceSysctl: sysctlName(key(strict)) }),
  ];
}

function checkAdvertisements({ sysctls }: HostSettings, needs: HostNeeds): readonly Problem[] {
  const key = (iface: string): string => `net/ipv6/conf/${iface}/accept_ra`;
  const iface = uplinksOf(needs).find((uplink) => sysctls[key(uplink)] === '1');
  if (!needs.ipv6 || iface === undefined || sysctls['net/ipv6/conf/all/forwarding'] !== '1') return [];
  return [problem('router-advertisements-ignored', { iface, sysctl: sysctlName(key(iface)) })];
}

/**
 * The problem for ports that the host's firewall closes. It is only advisory if a handwritten rule closes them, if
 * they are closed only to some hosts, or if only some paths need them, because the administrator may want that.
 */
export function checkFirewall({ isClosedToAll, ...closed }: FirewallFinding): Problem {
  const isFault = isClosedToAll && closed.obstacle.kind !== 'rule';
  return problem(isFault ? 'host-firewall-closed' : 'host-firewall-limits-peers', closed);
}
