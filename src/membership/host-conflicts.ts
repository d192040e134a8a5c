/**
 * Finds reasons why the container network cannot run on this host: other programs' addresses, routes and devices, or
 * missing WireGuard support.
 */
import { createSocket } from 'node:dgram';
import { type BackendConfig, type NetworkConfig, subnetRange } from '../config/network-config.ts';
import { hasVxlan } from '../dataplane/backend.ts';
import { vtepMac, vxlanDeviceName } from '../dataplane/vxlan.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import { WIREGUARD_DEVICE } from '../kernel/desired-state.ts';
import { flannelNetwork } from '../kernel/flannel.ts';
import type { ActualState } from '../kernel/kernel.ts';
import { networkConflicts } from '../kernel/network-conflicts.ts';
import { isAdoptable, isAdoptableWireguard } from '../kernel/ownership.ts';
import { type WireguardObstacle, wireguardProblem } from '../kernel/problems.ts';
import { FAMILIES, type Family } from '../net/ip.ts';
import type { Link } from '../net/link.ts';
import type { Mac } from '../net/mac.ts';
import type { NetlinkKernel } from '../netlink/kernel.ts';
import { keptForAnother } from '../state/flannel-host.ts';
import type { Lease, NodeId } from '../state/lease.ts';
import { flannelDevices, requireNoFlanneld } from './flannel-takeover.ts';
import type { HostResources } from './host-resources.ts';
import type { TakenDevices } from './self-description.ts';

/**
 * Throws TsflannelError (exit 7) if something on this host conflicts with the container network or its devices.
 * `leases` holds the leases of all known hosts. Resolves with the MACs of the devices that are taken over from flannel.
 */
export async function requireNoConflicts(
  { start, options, kernel, watcher, previous }: HostResources,
  config: NetworkConfig,
  nodeId: NodeId,
  leases: readonly Lease[],
): Promise<TakenDevices> {
  if (options.adoptFlannel) {
    const { publicIp = null, publicIpv6 = null } = watcher.selection ?? {};
    const refusal = keptForAnother(leases, { nodeId, publicIp, publicIpv6, subnets: previous.of(config) });
    if (refusal !== null) throw new TsflannelError(refusal);
  }
  if (config.WireGuard !== undefined) {
    const port = config.WireGuard.ListenPort;
    const { obstacle } = await checkWireguard(kernel, port);
    if (obstacle !== null) throw new TsflannelError(wireguardUnavailable(obstacle, 'this host', port));
  }
  const actual = await kernel.read();
  const devices = options.adoptFlannel ? flannelDevices(config, actual.links) : new Map<Family, Link>();
  const names = [...devices.values()].map(({ name }) => name);
  const flannel = options.adoptFlannel ? flannelNetwork(config, names) : undefined;
  const taken = new Map<Family, Mac>();
  for (const family of FAMILIES) {
    const range = subnetRange(config, family);
    if (range === null) continue;
    const foreign = await kernel.foreignRoutes(range.network);
    const { conflict, warnings } = networkConflicts(range.network, actual, foreign, flannel);
    const device = devices.get(family);
    if (device?.mac != null) taken.set(family, device.mac);
    const refusal =
      conflict ?? (device === undefined ? deviceConflict(config.Backend, nodeId, family, actual) : null);
    if (refusal !== null) throw new TsflannelError(refusal);
    for (const { code, text, fix } of warnings) start.log.warn(code, text, { fix });
  }
  // flanneld is checked last, so that a dry run finds all other conflicts while flanneld still runs.
  if (options.adoptFlannel) await requireNoFlanneld();
  return taken;
}

/** The refusal if a device of another program, such as flanneld, has the name of our vxlan device; else null. */
function deviceConflict(
  backend: BackendConfig,
  nodeId: NodeId,
  family: Family,
  { links }: ActualState,
): Refusal | null {
  if (!hasVxlan(backend)) return null;
  const name = vxlanDeviceName(backend.VNI, family);
  const holder = links.find((link) => link.name === name);
  if (holder === undefined || isAdoptable(holder, vtepMac(nodeId, family))) return null;
  return refuse(
    'device-in-use',
    EXIT.conflict,
    `Interface ${name} is there already and is not ours.`,
    `If flannel made it, stop flanneld and add --adopt-flannel; else run "ip link delete ${name}", or give the network another "VNI".`,
  );
}

/** The result of `checkWireguard`. The host can have the WireGuard device if `obstacle` is null. */
export interface WireguardCheck {
  readonly obstacle: WireguardObstacle | null;
}

/** Checks whether this host can use WireGuard on a port. Loads the kernel module, and changes nothing else. */
export async function checkWireguard(kernel: NetlinkKernel, port: number): Promise<WireguardCheck> {
  const { links, wireguard } = await kernel.read();
  const holder = links.find(({ name }) => name === WIREGUARD_DEVICE);
  if (holder !== undefined && !isAdoptableWireguard(holder, wireguard)) return { obstacle: 'name-in-use' };
  if (wireguard?.port !== port && ((await isPortInUse('udp4', port)) || (await isPortInUse('udp6', port))))
    return { obstacle: 'port-in-use' };
  return { obstacle: (await kernel.supportsWireguard()) ? null : 'no-module' };
}

function isPortInUse(type: 'udp4' | 'udp6', port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = createSocket(type);
    const end = (isInUse: boolean): void => void socket.close(() => resolve(isInUse));
    socket.once('error', (error: NodeJS.ErrnoException) => end(error.code === 'EADDRINUSE'));
    socket.bind(port, () => end(false));
  });
}

export function wireguardUnavailable(obstacle: WireguardObstacle, hosts: string, port: number): Refusal {
  const { code, text, fix } = wireguardProblem(obstacle, hosts, port);
  return refuse(code, EXIT.conflict, text, fix);
}
