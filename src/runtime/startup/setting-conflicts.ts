/**
 * Finds the settings that do not fit the subnet of docker0. With most of them, Docker or its containers do not start.
 * test/docker/daemon-settings.long.test.ts compares these rules with real engines. Pure.
 */
import type { SettingConflict } from '../../api/problems/docker-start.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import { type Cidr, cidrContains, cidrLength, cidrsOverlap, parseCidr } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { optionValues } from './daemon-arguments.ts';
import { formerAddressUses } from './former-address.ts';
import { type DaemonSettings, isOff, type Setting, valuesOf } from './setting-values.ts';

/** The addresses of docker0 in one family. */
interface Bridge {
  readonly address: Ip;
  readonly subnet: Cidr;
}

const LEASE_OPTIONS = ['bip', 'mtu', 'ipv6', 'fixed-cidr-v6'];
/** The first Docker version that checks `fixed-cidr`. Earlier ones move a range that is outside the bridge's subnet into it. */
const CHECKS_RANGES_FROM = 28;
const ICC_NEEDS_IP6TABLES_FROM = 27;

/** The settings of dockerd that conflict with docker0's subnet. `addresses` are the host's present addresses. */
export function settingConflicts(
  settings: DaemonSettings,
  addresses: Interfaces['addresses'],
): readonly SettingConflict[] {
  const ipv4 = parseBridge(valuesOf(settings, 'bip').at(-1)?.value ?? '');
  const ipv6 = parseBridge(optionValues(settings.words, '--fixed-cidr-v6').at(-1) ?? '');
  if (ipv4 === null && ipv6 === null) return [];
  const conflicts = [...repeatedOptions(settings)];
  if (ipv4 !== null)
    conflicts.push(...ipv4Conflicts(settings, ipv4), ...formerAddressUses(settings, ipv4.address, addresses));
  if (ipv6 !== null) conflicts.push(...ipv6Conflicts(settings, ipv6));
  return conflicts;
}

/** Whether `settingConflicts` needs Docker's version, which takes a process to find out. */
export function dependsOnVersion(settings: DaemonSettings): boolean {
  const count = (major: number | null): number => settingConflicts({ ...settings, major }, []).length;
  return count(0) !== count(null);
}

function repeatedOptions({ words, file, keys }: DaemonSettings): readonly SettingConflict[] {
  const given = new Set(words.map((word) => word.replace(/=.*/, '')));
  return LEASE_OPTIONS.filter((key) => keys?.has(key) && given.has(`--${key}`)).map((key) =>
    conflict({ key, file }, 'docker', "is also on dockerd's command line"),
  );
}

function ipv4Conflicts(settings: DaemonSettings, bridge: Bridge): readonly SettingConflict[] {
  const conflicts = [...gatewayConflicts(settings, 'default-gateway', bridge)];
  const device = valuesOf(settings, 'bridge').at(-1);
  if (device?.value) conflicts.push(conflict(device, 'docker', 'cannot be combined with --bip'));
  const range = valuesOf(settings, 'fixed-cidr').at(-1);
  if (range && isAtLeast(settings, CHECKS_RANGES_FROM) && isOutside(parseCidr(range.value), bridge.subnet))
    conflicts.push(conflict(range, 'containers', `is outside docker0's subnet ${bridge.subnet}`));
  return conflicts;
}

function ipv6Conflicts(settings: DaemonSettings, bridge: Bridge): readonly SettingConflict[] {
  const bip6 = valuesOf(settings, 'bip6').at(-1);
  const configured = parseBridge(bip6?.value ?? '') ?? bridge;
  const conflicts = [...gatewayConflicts(settings, 'default-gateway-v6', configured)];
  if (bip6 && isOutside(bridge.subnet, configured.subnet))
    conflicts.push(conflict(bip6, 'containers', `is outside docker0's subnet ${bridge.subnet}`));
  const ip6tables = valuesOf(settings, 'ip6tables').at(-1);
  const needsIp6tables = isOff(settings, 'icc') && isAtLeast(settings, ICC_NEEDS_IP6TABLES_FROM);
  if (ip6tables && needsIp6tables && isOff(settings, 'ip6tables'))
    conflicts.push(conflict(ip6tables, 'docker', 'must be on for IPv6 with icc=false'));
  return conflicts;
}

function gatewayConflicts(settings: DaemonSettings, key: string, bridge: Bridge): readonly SettingConflict[] {
  const setting = valuesOf(settings, key).at(-1);
  const gateway = parseIp(setting?.value ?? '');
  if (setting === undefined || gateway === undefined) return [];
  if (gateway === bridge.address) return [conflict(setting, 'docker', "is docker0's own address")];
  if (cidrContains(bridge.subnet, gateway)) return [];
  return [conflict(setting, 'docker', `is outside docker0's subnet ${bridge.subnet}`)];
}

/** Whether a range lies outside the subnet. A range that is larger than the subnet does not count, because Docker ignores it. */
function isOutside(range: Cidr | undefined, subnet: Cidr): boolean {
  return range !== undefined && cidrLength(range) >= cidrLength(subnet) && !cidrsOverlap(range, subnet);
}

function isAtLeast({ major }: DaemonSettings, version: number): boolean {
  return major === null || major >= version;
}

function parseBridge(text: string): Bridge | null {
  const subnet = parseCidr(text);
  const address = parseIp(text.replace(/\/.*/, ''));
  return subnet === undefined || address === undefined ? null : { address, subnet };
}

function conflict(
  { key, file }: Omit<Setting, 'value'>,
  stops: SettingConflict['stops'],
  reason: string,
): SettingConflict {
  return { key, file, stops, reason };
}
