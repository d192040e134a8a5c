/**
 * Reads the settings of this host that can work against the container network: sysctls, udev, systemd-networkd,
 * NetworkManager and the firewall. All but the firewall's rules comes from files (sysfs, procfs, state and configuration
 * of those programs), which takes a few milliseconds and starts no process. checks.ts evaluates the settings.
 *
 * Those programs manage the network namespace of the host. If this process runs in another one they are left out.
 */

import { uplinksOf } from '../../lib/net/uplinks.ts';
import type { HostFiles } from '../../linux/foreign-files.ts';
import { forwardingKey } from '../../linux/proc/sysctl.ts';
import { DEFAULT_DEVICE } from '../../runtime/names.ts';
import { type FirewallFinding, type FirewallProgram, type OpenPorts, openPorts } from './closed-ports.ts';
import { isNo, parseSections } from './formats.ts';
import { type HostNeeds, ipv4Ifaces } from './host-needs.ts';
import { type FirewallReader, readClosedPorts } from './read-closed-ports.ts';

interface NetworkdSettings {
  /** Whether systemd-networkd keeps other programs' routes (`keepsRoutes`) and routing rules (`keepsRules`). */
  readonly keepsRoutes: boolean;
  readonly keepsRules: boolean;
}

export interface DeviceSettings {
  readonly name: string;
  /** The present MAC; null while the device does not exist. */
  readonly mac: string | null;
  /** The .link file that udev applied to the device, and its MACAddressPolicy. */
  readonly linkFile: string | null;
  readonly macPolicy: string | null;
}

/** An active firewall program. These fields are part of the support bundle's published format. */
interface FirewallSettings {
  readonly program: FirewallProgram;
  readonly open: readonly OpenPorts[];
}

/** The settings of the host's programs; null for a program that does not run, or does not manage this network namespace. */
export interface HostSettings {
  readonly networkd: NetworkdSettings | null;
  /** Our devices that NetworkManager manages. */
  readonly networkManager: readonly string[] | null;
  readonly devices: readonly DeviceSettings[];
  /** Values by path below /proc/sys, such as `net/ipv4/ip_forward`. */
  readonly sysctls: Readonly<Record<string, string>>;
  readonly firewalls: readonly FirewallSettings[];
  /** The ports that are closed to other hosts. */
  readonly closedPorts: readonly FirewallFinding[];
}

export async function readHostSettings(
  files: HostFiles,
  needs: HostNeeds,
  reader: FirewallReader,
): Promise<HostSettings> {
  const isHostNetwork = await sharesHostNetwork(files);
  const { inbound, areUplinksAssumed = false } = needs;
  const closedPorts = isHostNetwork ? await readClosedPorts(inbound, areUplinksAssumed, reader, files) : [];
  const programs = isHostNetwork ? await activeFirewalls(files) : [];
  return {
    networkd: isHostNetwork ? await networkd(files) : null,
    networkManager: isHostNetwork ? await networkManager(files, needs) : null,
    devices: await Promise.all(needs.devices.map(({ name }) => device(files, name))),
    sysctls: await readSysctls(files, needs),
    firewalls: programs.map((program) => ({ program, open: openPorts(program, inbound, closedPorts) })),
    closedPorts,
  };
}

async function activeFirewalls(files: HostFiles): Promise<readonly FirewallProgram[]> {
  const programs: FirewallProgram[] = [];
  if (await isActive(files, 'firewalld')) programs.push('firewalld');
  if (/^ENABLED=yes/im.test((await files.text('etc/ufw/ufw.conf')) ?? '')) programs.push('ufw');
  return programs;
}

/** Whether this process runs in the host's network namespace, that is, in the same one as PID 1. */
async function sharesHostNetwork(files: HostFiles): Promise<boolean> {
  return (await files.networkNamespace('1')) === (await files.networkNamespace('self'));
}

/** Whether a unit is active, judged by a link that systemd keeps while it is. */
function isActive(files: HostFiles, unit: string): Promise<boolean> {
  return files.exists(`run/systemd/units/invocation:${unit}.service`);
}

/** Directories of systemd's configuration. A file hides those of the same name in later directories. */
const SYSTEMD_DIRECTORIES = ['etc', 'run', 'usr/local/lib', 'usr/lib'].map((top) => `${top}/systemd`);

/**
 * The settings in systemd-networkd's configuration files. Whether it has loaded them is unknown: modification times
 * prove nothing, because packages rewrite their files at each upgrade.
 */
async function networkd(files: HostFiles): Promise<NetworkdSettings | null> {
  if (!(await isActive(files, 'systemd-networkd'))) return null;
  let keepsRoutes = false;
  let keepsRules = false;
  for (const path of await networkdFiles(files)) {
    const settings = parseSections((await files.text(path)) ?? '');
    const routes = settings.get('Network.ManageForeignRoutes');
    const rules = settings.get('Network.ManageForeignRoutingPolicyRules');
    keepsRoutes = routes === undefined ? keepsRoutes : isNo(routes);
    keepsRules = rules === undefined ? keepsRules : isNo(rules);
  }
  return { keepsRoutes, keepsRules };
}

/** The files that networkd reads, in its order: networkd.conf, then the drop-ins of all directories by name. */
async function networkdFiles(files: HostFiles): Promise<readonly string[]> {
  const dropIns = new Map<string, string>();
  let main: string | null = null;
  for (const directory of SYSTEMD_DIRECTORIES) {
    const path = `${directory}/networkd.conf`;
    if (main === null && (await files.text(path)) !== null) main = path;
    for (const name of await files.names(`${path}.d`))
      if (name.endsWith('.conf') && !dropIns.has(name)) dropIns.set(name, `${path}.d/${name}`);
  }
  const named = [...dropIns].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, path]) => path);
  return main === null ? named : [main, ...named];
}

async function networkManager(files: HostFiles, needs: HostNeeds): Promise<readonly string[] | null> {
  if (!(await isActive(files, 'NetworkManager'))) return null;
  const managed: string[] = [];
  const names = [...needs.devices.map(({ name }) => name), ...(needs.usesDocker0 ? [DEFAULT_DEVICE] : [])];
  for (const name of names) {
    const index = await line(files, `sys/class/net/${name}/ifindex`);
    const state = index === null ? null : await files.text(`run/NetworkManager/devices/${index}`);
    const value = parseSections(state ?? '').get('device.managed');
    if (value !== undefined && !isNo(value)) managed.push(name);
  }
  return managed;
}

async function device(files: HostFiles, name: string): Promise<DeviceSettings> {
  const mac = await line(files, `sys/class/net/${name}/address`);
  const index = await line(files, `sys/class/net/${name}/ifindex`);
  const udev = index === null ? null : await files.text(`run/udev/data/n${index}`);
  const linkFile = /^E:ID_NET_LINK_FILE=(.+)$/m.exec(udev ?? '')?.[1] ?? null;
  const link = linkFile === null ? null : await files.text(linkFile);
  const macPolicy = parseSections(link ?? '').get('Link.MACAddressPolicy') ?? null;
  return { name, mac, linkFile, macPolicy };
}

export async function readSysctls(files: HostFiles, needs: HostNeeds): Promise<HostSettings['sysctls']> {
  const { peerIfaces = [], bridges = [] } = needs;
  const keys = [
    'net/ipv4/ip_forward',
    'net/ipv4/conf/all/rp_filter',
    ...ipv4Ifaces(needs).flatMap((iface) =>
      ['rp_filter', 'forwarding'].map((name) => `net/ipv4/conf/${iface}/${name}`),
    ),
    ...[...peerIfaces, ...bridges].map(forwardingKey),
    ...(needs.ipv6 ? ['net/ipv6/conf/all/forwarding'] : []),
    ...(needs.ipv6 ? uplinksOf(needs).map((iface) => `net/ipv6/conf/${iface}/accept_ra`) : []),
  ];
  const values: Record<string, string> = {};
  for (const key of new Set(keys)) {
    const value = await files.sysctl(key);
    if (value !== null) values[key] = value;
  }
  return values;
}

async function line(files: HostFiles, path: string): Promise<string | null> {
  return (await files.text(path))?.trim() ?? null;
}
