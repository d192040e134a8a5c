/**
 * Reads the settings of this host that can work against the container network: sysctls, udev, and the configuration of
 * systemd-networkd, NetworkManager, firewalld and ufw. All of it comes from files (sysfs, procfs, state and
 * configuration of those programs), which takes a few milliseconds and starts no process. checks.ts evaluates the
 * settings.
 *
 * Those programs manage the network namespace of the host. If this process runs in another one they are left out.
 */
import type { LeaseSnapshot } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';
import { uplinksOf } from '../../lib/net/uplinks.ts';
import type { HostFiles } from '../../linux/foreign-files.ts';
import {
  EVERYTHING,
  isNo,
  type OpenPorts,
  parseFirewalldPorts,
  parseFirewalldZone,
  parseSections,
  parseUfwRules,
} from './formats.ts';

/** A vxlan device of the container network, with the MAC that the lease announces. */
interface NeededDevice {
  readonly name: string;
  readonly mac: Mac;
  readonly family: Family;
}

/** What the container network needs of this host. */
export interface HostNeeds {
  /** The interface for traffic between hosts. */
  readonly iface: string;
  readonly uplinks?: readonly string[];
  readonly areUplinksAssumed?: true;
  readonly devices: readonly NeededDevice[];
  /** The port of the agents, UDP and TCP; 0 if the agents do not connect to each other. */
  readonly port: number;
  /** The UDP port of the tunnel; null if the configuration has no tunnel. */
  readonly tunnelPort: number | null;
  /** True if the host only connects outwards, and so needs no open port: it is behind NAT in an encrypted network. */
  readonly dialsOut?: boolean;
  /** True while the agent has to restore a route or rule again and again. */
  readonly isContested?: boolean;
  readonly ipv4: boolean;
  readonly ipv6: boolean;
}

/** What a network with this configuration needs; null with the alloc backend, which sets up nothing. */
export function hostNeeds(
  { config, own }: LeaseSnapshot<NetworkConfig>,
  { iface, uplinks, areUplinksAssumed }: Pick<HostNeeds, 'iface' | 'uplinks' | 'areUplinksAssumed'>,
  devices: readonly NeededDevice[],
  port: number,
): HostNeeds | null {
  const { Backend: backend, EnableIPv4: ipv4, EnableIPv6: ipv6 } = config;
  if (backend.Type === 'alloc') return null;
  const tunnel = tunnelOf(config);
  const dialsOut = tunnel?.isEncrypted === true && own?.attributes.behindNat === true;
  return {
    iface,
    ...(uplinks && { uplinks }),
    ...(areUplinksAssumed && { areUplinksAssumed }),
    devices,
    port,
    tunnelPort: tunnel?.port ?? null,
    dialsOut,
    ipv4,
    ipv6,
  };
}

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

export interface FirewallSettings {
  readonly program: 'firewalld' | 'ufw';
  /** The ports that the firewall's configuration opens, if only to some sources. */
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
}

export async function readHostSettings(files: HostFiles, needs: HostNeeds): Promise<HostSettings> {
  const isHostNetwork = await sharesHostNetwork(files);
  return {
    networkd: isHostNetwork ? await networkd(files) : null,
    networkManager: isHostNetwork ? await networkManager(files, needs) : null,
    devices: await Promise.all(needs.devices.map(({ name }) => device(files, name))),
    sysctls: await sysctls(files, needs),
    firewalls: isHostNetwork ? [...(await firewalld(files, needs)), ...(await ufw(files))] : [],
  };
}

/** Whether this process runs in the network namespace of the host, which is that of its first process. */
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

async function networkManager(files: HostFiles, { devices }: HostNeeds): Promise<readonly string[] | null> {
  if (!(await isActive(files, 'NetworkManager'))) return null;
  const managed: string[] = [];
  for (const { name } of devices) {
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

async function sysctls(files: HostFiles, needs: HostNeeds): Promise<Readonly<Record<string, string>>> {
  const keys = [
    'net/ipv4/ip_forward',
    'net/ipv4/conf/all/rp_filter',
    ...ipv4Ifaces(needs).flatMap((iface) =>
      ['rp_filter', 'forwarding'].map((name) => `net/ipv4/conf/${iface}/${name}`),
    ),
    ...(needs.ipv6 ? ['net/ipv6/conf/all/forwarding'] : []),
    ...(needs.ipv6 ? uplinksOf(needs).map((iface) => `net/ipv6/conf/${iface}/accept_ra`) : []),
  ];
  const values: Record<string, string> = {};
  for (const key of keys) {
    const value = await line(files, `proc/sys/${key}`);
    if (value !== null) values[key] = value;
  }
  return values;
}

/** The interfaces that carry the containers' IPv4 packets. */
export function ipv4Ifaces(needs: HostNeeds): readonly string[] {
  if (!needs.ipv4) return [];
  return [...uplinksOf(needs), ...needs.devices.filter(({ family }) => family === 4).map(({ name }) => name)];
}

const FIREWALLD_DIRECTORIES = ['etc/firewalld', 'usr/lib/firewalld'];

/**
 * The ports that firewalld opens. Only the running firewalld knows which zone an interface is in, so a port counts if
 * the default zone or any zone in /etc/firewalld opens it. A zone that accepts everything counts only if it is the
 * default zone, names our interface, or lists source addresses.
 */
async function firewalld(files: HostFiles, needs: HostNeeds): Promise<readonly FirewallSettings[]> {
  if (!(await isActive(files, 'firewalld'))) return [];
  const settings = (await files.text('etc/firewalld/firewalld.conf')) ?? '';
  const standard = /^DefaultZone=(\S+)/m.exec(settings)?.[1] ?? 'public';
  const own = (await files.names('etc/firewalld/zones')).filter((name) => name.endsWith('.xml'));
  const open: OpenPorts[] = [];
  for (const file of new Set([...own, `${standard}.xml`])) {
    const zone = parseFirewalldZone((await firewalldFile(files, `zones/${file}`)) ?? '');
    const hasUplinks = uplinksOf(needs).every((iface) => zone.interfaces.includes(iface));
    const isOurs = file === `${standard}.xml` || zone.hasSources || hasUplinks;
    if (zone.acceptsAll && isOurs) open.push(EVERYTHING);
    open.push(...zone.ports);
    for (const service of zone.services)
      open.push(...parseFirewalldPorts((await firewalldFile(files, `services/${service}.xml`)) ?? ''));
  }
  return [{ program: 'firewalld', open }];
}

async function firewalldFile(files: HostFiles, path: string): Promise<string | null> {
  for (const directory of FIREWALLD_DIRECTORIES) {
    const text = await files.text(`${directory}/${path}`);
    if (text !== null) return text;
  }
  return null;
}

async function ufw(files: HostFiles): Promise<readonly FirewallSettings[]> {
  if (!/^ENABLED=yes/im.test((await files.text('etc/ufw/ufw.conf')) ?? '')) return [];
  const policy = (await files.text('etc/default/ufw')) ?? '';
  const open = /^DEFAULT_INPUT_POLICY="?ACCEPT/m.test(policy) ? [EVERYTHING] : [];
  for (const name of ['before', 'user', 'after'])
    open.push(...parseUfwRules((await files.text(`etc/ufw/${name}.rules`)) ?? ''));
  return [{ program: 'ufw', open }];
}

async function line(files: HostFiles, path: string): Promise<string | null> {
  return (await files.text(path))?.trim() ?? null;
}
