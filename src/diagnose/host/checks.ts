/**
 * Turns settings of this host that work against the container network into warnings, each with what to do. They are not
 * errors, because the agent repairs what other programs change. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { assumedUplinks, uplinksOf } from '../../lib/net/uplinks.ts';
import { DEFAULT_DEVICE } from '../../runtime/names.ts';
import type { FirewallFinding } from './closed-ports.ts';
import { type DeviceSettings, type HostNeeds, type HostSettings, ipv4Ifaces } from './host-settings.ts';

export function checkHostSettings(found: HostSettings, needs: HostNeeds): readonly Problem[] {
  return [
    ...checkNetworkd(found, needs),
    ...checkNetworkManager(found),
    ...found.devices.flatMap((device) => checkMac(device, needs)),
    ...checkForwarding(found, needs),
    ...checkReversePath(found, needs),
    ...checkAdvertisements(found, needs),
    ...found.closedPorts.map(checkFirewall),
  ];
}

/** Removing foreign routes is networkd's default, and harmless while it is rare: the agent restores them at once. */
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

function checkForwarding({ sysctls }: HostSettings, needs: HostNeeds): readonly Problem[] {
  const keys = [
    ...(needs.ipv4 ? ['net/ipv4/ip_forward'] : []),
    ...ipv4Ifaces(needs).map((iface) => `net/ipv4/conf/${iface}/forwarding`),
    ...(needs.ipv6 ? ['net/ipv6/conf/all/forwarding'] : []),
  ];
  const key = keys.find((each) => sysctls[each] === '0');
  if (key === undefined) return [];
  return [problem('forwarding-off', { sysctl: setting(key) })];
}

/** Warns of strict rp_filter (1). The kernel uses the greater of the interface's value and that for all interfaces. */
function checkReversePath({ sysctls }: HostSettings, needs: HostNeeds): readonly Problem[] {
  const key = (iface: string): string => `net/ipv4/conf/${iface}/rp_filter`;
  const value = (iface: string): number => Number(sysctls[key(iface)] ?? 0);
  const ifaces = ipv4Ifaces(needs).filter((iface) => !assumedUplinks(needs).includes(iface));
  // A device that does not exist has no value.
  const strict = ifaces.find((iface) => key(iface) in sysctls && Math.max(value('all'), value(iface)) === 1);
  if (strict === undefined) return [];
  const strictSysctl = setting(key(value(strict) === 1 ? strict : 'all'));
  return [problem('strict-reverse-path', { iface: strict, strictSysctl, ifaceSysctl: setting(key(strict)) })];
}

function checkAdvertisements({ sysctls }: HostSettings, needs: HostNeeds): readonly Problem[] {
  const key = (iface: string): string => `net/ipv6/conf/${iface}/accept_ra`;
  const iface = uplinksOf(needs).find((uplink) => sysctls[key(uplink)] === '1');
  if (!needs.ipv6 || iface === undefined || sysctls['net/ipv6/conf/all/forwarding'] !== '1') return [];
  return [problem('router-advertisements-ignored', { iface, sysctl: setting(key(iface)) })];
}

/** Hand-written rules, and ports that only some hosts or paths lack, may be what the administrator wants. */
export function checkFirewall({ isClosedToAll, ...closed }: FirewallFinding): Problem {
  const isFault = isClosedToAll && closed.obstacle.kind !== 'rule';
  return problem(isFault ? 'host-firewall-closed' : 'host-firewall-limits-peers', closed);
}

/** A path below /proc/sys in the notation of `sysctl`, in which a dot in an interface name becomes a slash. */
function setting(path: string): string {
  return path
    .split('/')
    .map((part) => part.replaceAll('.', '/'))
    .join('.');
}
