/**
 * Finds reasons why the container network cannot run on this host: other programs' addresses, routes, devices and
 * subnet.env, or missing WireGuard support.
 */

import type { TunnelKind } from '../../api/path-kinds.ts';
import type { PortUse, WireguardObstacle } from '../../api/problems/kernel.ts';
import { keptForAnother } from '../../cluster/state/leases/flannel-host.ts';
import { type Lease, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { vtepMac } from '../../cluster/state/leases/vtep-mac.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { WIREGUARD_PORT } from '../../config/limits.ts';
import { narrowedKeys, narrowNetwork } from '../../config/narrow-network.ts';
import { type BackendConfig, type NetworkConfig, subnetRange } from '../../config/network-config.ts';
import { flannelNetwork } from '../../dataplane/kernel/flannel.ts';
import { networkConflicts, usedRanges } from '../../dataplane/kernel/network-conflicts.ts';
import { wireguardProblem } from '../../dataplane/kernel/problems.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import { hasVxlan, vxlanDeviceName, vxlanTunnel } from '../../dataplane/tunnels/vxlan.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../lib/errors.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import type { Mac } from '../../lib/net/mac.ts';
import { WIREGUARD_DEVICE } from '../../linux/desired-state.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import type { ActualState } from '../../linux/kernel.ts';
import { isAdoptable, isAdoptableWireguard } from '../../linux/ownership.ts';
import type { HostKernel, System } from '../../linux/system.ts';
import { readSubnetFile } from '../../runtime/startup/subnet-file.ts';
import { isForeignSubnetFile } from '../../runtime/startup/subnet-file-owner.ts';
import { dataFiles } from './data-directory.ts';
import {
  flannelDevices,
  flannelSubnets,
  requireKeptEncryption,
  requireNoFlanneld,
} from './flannel-takeover.ts';
import type { HostResources } from './host-resources.ts';
import type { TakenDevices } from './self-description.ts';

/** How many ports are tried to suggest a free one. */
const PORTS_TRIED = 32;

/** For each kind of tunnel, a check that throws TsflannelError if this host cannot have it on a port. */
const TUNNEL_CHECKS: Record<
  TunnelKind,
  ((system: System, kernel: HostKernel, port: number) => Promise<void>) | null
> = {
  // VXLAN devices are checked by `deviceConflict`, because they may be taken over from flannel.
  vxlan: null,
  async wireguard(system, kernel, port) {
    const { obstacle, ...use } = await checkWireguard(system, kernel, port);
    if (obstacle !== null) throw new TsflannelError(wireguardUnavailable(obstacle, 'this host', port, use));
  },
};

/**
 * Throws TsflannelError (exit 7) if something on this host conflicts with the container network or its devices.
 * `leases` holds the leases of all known hosts. Resolves with the MACs of the devices that are taken over from flannel.
 * A dry run sets `willFlanneldStop`, to accept a running flanneld and the WireGuard device that it deletes when it stops.
 */
export async function requireNoConflicts(
  { system, start, options, kernel, watcher, previous, soleAgent }: HostResources,
  config: NetworkConfig,
  nodeId: NodeId,
  leases: readonly Lease[],
  { willFlanneldStop = false } = {},
): Promise<TakenDevices> {
  soleAgent.require(config);
  const files = new HostFiles(system.root);
  const held = [...previous.held, ...leases.filter((lease) => lease.nodeId === nodeId).flatMap(subnetsOf)];
  if (options.adoptFlannel) {
    const { publicIp = null, publicIpv6 = null } = watcher.selection ?? {};
    const host = { nodeId, publicIp, publicIpv6, subnets: previous.of(config) };
    const refusal = keptForAnother(leases, host);
    if (refusal !== null) throw new TsflannelError(refusal);
    await requireKeptEncryption(system, config, nodeId, leases);
    held.push(...(await flannelSubnets(leases, host, files)));
  }
  const portError = agentPortConflict(config, options.port);
  if (portError !== null) throw new TsflannelError(portError);
  const tunnel = tunnelOf(config);
  const actual = await kernel.read();
  const hasFlannelTunnel = willFlanneldStop && actual.links.some(({ name }) => name === WIREGUARD_DEVICE);
  if (tunnel !== null && !hasFlannelTunnel) await TUNNEL_CHECKS[tunnel.kind]?.(system, kernel, tunnel.port);
  const devices = options.adoptFlannel ? flannelDevices(config, actual.links) : new Map<Family, Link>();
  const names = [...devices.values()].map(({ name }) => name);
  if (hasFlannelTunnel) names.push(WIREGUARD_DEVICE);
  const flannel = options.adoptFlannel ? flannelNetwork(config, names) : undefined;
  const { subnetFileCopy } = dataFiles(start.dataDir);
  const hasForeignFile = await isForeignSubnetFile(
    options.subnetFile,
    {
      texts: [await readSubnetFile(subnetFileCopy)],
      networks: [config.Network, config.IPv6Network],
      addresses: actual.addresses.filter(({ iface }) => !names.includes(iface)),
    },
    files,
  );
  const fileOption = hasForeignFile ? `--subnet-file ${subnetFileCopy}` : null;
  const taken = new Map<Family, Mac>();
  for (const family of FAMILIES) {
    const range = subnetRange(config, family);
    if (range === null) continue;
    const foreign = await kernel.foreignRoutes(range.network);
    const { conflict, warnings } = networkConflicts(range.network, actual, foreign, flannel, held);
    const device = devices.get(family);
    if (device?.mac != null) taken.set(family, device.mac);
    if (conflict !== null)
      throw new TsflannelError(await adviseNarrowing(conflict, kernel, config, leases, held));
    const refusal =
      device === undefined ? deviceConflict(config.Backend, nodeId, family, actual, fileOption) : null;
    if (refusal !== null) throw new TsflannelError(refusal);
    for (const { code, text, fix } of warnings) start.log.warn(code, text, { fix });
  }
  if (willFlanneldStop) return taken;
  if (options.adoptFlannel) await requireNoFlanneld(files);
  if (fileOption !== null) throw new TsflannelError(subnetFileInUse(options.subnetFile, fileOption));
  return taken;
}

/** The refusal if the agent's port is also that of a tunnel, which could then never start; else null. */
export function agentPortConflict(config: NetworkConfig, port: number): UserError | null {
  // The port also has to stay free for the tunnel that takes over when encryption is switched off.
  const tunnel = [vxlanTunnel({ Backend: config.Backend }), tunnelOf(config)].find(
    (one) => one?.port === port,
  );
  if (tunnel == null) return null;
  return userError(
    'port-unavailable',
    EXIT.conflict,
    `The agent cannot use UDP port ${port}, because the container network uses it for ${tunnel.name}.`,
    'Choose another --port.',
  );
}

/** The ranges of the container network in which this host has addresses or routes of other programs. */
export async function rangesInUse(
  kernel: HostKernel,
  config: NetworkConfig,
  held: readonly Cidr[],
): Promise<readonly Cidr[]> {
  const actual = await kernel.read();
  const used: (readonly Cidr[])[] = [];
  for (const network of [config.Network, config.IPv6Network])
    if (network !== undefined)
      used.push(
        usedRanges(network, actual, await kernel.foreignRoutes(network), flannelNetwork(config, []), held),
      );
  return used.flat();
}

/**
 * If a part of the container network is free on this host, replaces the advice in `conflict` with the advice to
 * narrow the network to that part.
 */
async function adviseNarrowing(
  conflict: UserError,
  kernel: HostKernel,
  config: NetworkConfig,
  leases: readonly Lease[],
  held: readonly Cidr[],
): Promise<UserError> {
  const narrowed = narrowNetwork(config, {
    used: await rangesInUse(kernel, config, held),
    leased: leases.flatMap(subnetsOf),
  });
  if (narrowed === config) return conflict;
  const fix = `Narrow the network with "tsflannel config set" on a voter, or in the file of "init --config": ${narrowedKeys(config, narrowed)}. Then run this command again.`;
  return { ...conflict, fix };
}

function subnetFileInUse(path: string, fileOption: string): UserError {
  return userError(
    'subnet-file-in-use',
    EXIT.conflict,
    `${path} belongs to another program, such as k3s or flanneld, and would be overwritten.`,
    `Use a separate file for tsflannel: add "${fileOption}". If no program ` +
      'uses the existing file, remove it instead.',
  );
}

/**
 * The error if a device of another program, such as flanneld, has the name of tsflannel's VXLAN device; else null.
 * `fileOption` is the `--subnet-file` option to suggest as well if another program owns subnet.env.
 */
function deviceConflict(
  backend: BackendConfig,
  nodeId: NodeId,
  family: Family,
  { links }: ActualState,
  fileOption: string | null,
): UserError | null {
  if (!hasVxlan(backend)) return null;
  const name = vxlanDeviceName(backend.VNI, family);
  const holder = links.find((link) => link.name === name);
  if (holder === undefined || isAdoptable(holder, vtepMac(nodeId, family))) return null;
  const setting = `"Backend": {"Type": "${backend.Type}", "VNI": ${freeVni(links)}}`;
  const beside = `set ${setting} in the file for "init --config" (when joining: with "config set" on a voter)`;
  return userError(
    'device-in-use',
    EXIT.conflict,
    `Interface ${name} already exists and was not created by tsflannel.`,
    `To run beside its owner, such as k3s, ${beside}${fileOption === null ? '' : `, and add "${fileOption}"`}. To replace flannel, stop flanneld and add --adopt-flannel. If nothing uses the interface, run "ip link delete ${name}".`,
  );
}

/** The lowest VNI whose device names are free on this host. */
function freeVni(links: readonly Link[]): number {
  const names = new Set(links.map(({ name }) => name));
  let vni = 1;
  while (FAMILIES.some((family) => names.has(vxlanDeviceName(vni, family)))) vni++;
  return vni;
}

/** The result of `checkWireguard`. The host can have the WireGuard device if `obstacle` is null. */
export interface WireguardCheck extends PortUse {
  readonly obstacle: WireguardObstacle | null;
}

/** Checks whether this host can use WireGuard on a port. Loads the kernel module, and changes nothing else. */
export async function checkWireguard(
  system: System,
  kernel: HostKernel,
  port: number,
): Promise<WireguardCheck> {
  const { links, wireguard } = await kernel.read();
  const holder = links.find(({ name }) => name === WIREGUARD_DEVICE);
  if (holder !== undefined && !isAdoptableWireguard(holder, wireguard)) return { obstacle: 'name-in-use' };
  if (wireguard?.port !== port && (await system.isUdpPortInUse(port)))
    return { obstacle: 'port-in-use', ...(await portUse(system, kernel, links, port)) };
  return { obstacle: (await kernel.supportsWireguard()) ? null : 'no-module' };
}

/**
 * Finds the WireGuard device that holds a port, if any, and a free port to suggest. The devices are queried
 * because `ss` shows no program for their ports.
 */
async function portUse(
  system: System,
  kernel: HostKernel,
  links: readonly Link[],
  port: number,
): Promise<PortUse> {
  let freePort = port === WIREGUARD_PORT ? port + 1 : WIREGUARD_PORT;
  while (freePort < WIREGUARD_PORT + PORTS_TRIED && (await system.isUdpPortInUse(freePort))) freePort++;
  for (const { name, kind } of links)
    if (kind === 'wireguard' && (await kernel.readWireguard(name))?.port === port)
      return { holder: name, freePort };
  return { freePort };
}

export function wireguardUnavailable(
  obstacle: WireguardObstacle,
  hosts: string,
  port: number,
  use: PortUse,
): UserError {
  const { code, text, fix } = wireguardProblem(obstacle, hosts, port, use);
  return { code, exitCode: EXIT.conflict, text, fix };
}
