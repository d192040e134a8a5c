/** The peers of this host's transit tunnel, and the device, routes and routing rules that lead to them. Pure. */

import type { Lease, LeaseSnapshot } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { isEntry, isTarget } from '../../cluster/state/ports/forwarded-ports.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type PortRange, targetRange } from '../../config/ports.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { type Cidr, cidrBase, hostCidr, toCidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { localMac, MAC_BYTES, type Mac } from '../../lib/net/mac.ts';
import {
  type DesiredState,
  type Route,
  type Rule,
  TRANSIT_DEVICE,
  type VxlanDevice,
} from '../../linux/desired-state.ts';
import { MAIN_TABLE, ROUTE_METRIC, RULE_PRIORITY_NETWORK, TRANSIT_TABLES } from '../../linux/ownership.ts';
import type { FirewallTransit } from '../firewall/rules/config.ts';
import { TRANSIT_RANGE, transitAddress, transitVxlan } from './addressing.ts';
import type { SourceRoute } from './source-routes.ts';

export interface TransitLayout {
  readonly device: VxlanDevice;
  readonly peers: readonly TransitPeer[];
}

export interface TransitPeer {
  readonly lease: Lease;
  readonly subnet: Cidr;
  readonly slot: number;
  /** This host's transit address for the peer, and the peer's for this host. */
  readonly near: Ip;
  readonly far: Ip;
  /** The published ports of this host to which the peer forwards. */
  readonly arriving: readonly PortRange[];
  /** Whether this host forwards to the peer. */
  readonly isTarget: boolean;
}

/**
 * The MTU of the transit device. It is so high that no packet is refused for its length, because clients may ignore
 * the ICMP error. The TCP MSS is clamped instead, and other large packets cross the tunnel in fragments.
 */
const MTU = 9_000;
/** The nominal priority of the tunnel's routing rules: before those of VPNs, and of the container network. */
export const TRANSIT_RULE_PRIORITY = 62;
const ANYWHERE = toCidr('0.0.0.0/0');

/**
 * The device and peers of this host's transit tunnel; null if the host exchanges forwarded traffic with no
 * other.
 */
export const transitLayout = cached((leases: LeaseSnapshot<NetworkConfig>): TransitLayout | null => {
  const { own, ports, config } = leases;
  if (ports === undefined || own?.subnet == null) return null;
  const slots = new Map(ports.slots.map(({ nodeId, slot }) => [nodeId, slot]));
  const ownSlot = slots.get(own.nodeId);
  if (ownSlot === undefined) return null;
  const entering = ports.list.filter((port) => isEntry(port, own.nodeId));
  const served = ports.list.filter((port) => isTarget(port, own.nodeId));

  const peers: TransitPeer[] = [];
  for (const lease of leases.peers) {
    const { nodeId, subnet, state } = lease;
    const slot = slots.get(nodeId);
    if (slot === undefined || subnet === null || state === 'draining') continue;
    if (Math.max(slot, ownSlot) >= TRANSIT_TABLES.count) continue;
    const peer = {
      lease,
      subnet,
      slot,
      near: transitAddress(ownSlot, slot),
      far: transitAddress(slot, ownSlot),
      arriving: served.filter((port) => isEntry(port, nodeId)).map(targetRange),
      isTarget: entering.some((port) => isTarget(port, nodeId)),
    };
    if (peer.isTarget || isEntryPeer(peer)) peers.push(peer);
  }
  if (peers.length === 0) return null;
  const device = {
    name: TRANSIT_DEVICE,
    ...transitVxlan(config),
    local: cidrBase(own.subnet),
    mac: transitMac(own.nodeId),
    mtu: MTU,
    learning: false,
    gbp: false,
  };
  return { device, peers };
});

export function isEntryPeer({ arriving }: TransitPeer): boolean {
  return arriving.length > 0;
}

/** The number of the routing table for replies through an entry host. It is also the packet mark for that table. */
export function replyTable({ slot }: TransitPeer): number {
  return TRANSIT_TABLES.first + slot;
}

export function firewallTransit({ device: { port, local }, peers }: TransitLayout): FirewallTransit {
  return {
    device: TRANSIT_DEVICE,
    range: TRANSIT_RANGE,
    port,
    local,
    peers: peers.map(({ subnet }) => cidrBase(subnet)),
  };
}

/** Adds the tunnel to the rest of the kernel's desired state. */
export function withTransit(
  state: DesiredState,
  layout: TransitLayout | null,
  sourceRoutes: readonly SourceRoute[] = [],
): DesiredState {
  if (layout === null) return state;
  const { device, peers } = layout;
  const iface = device.name;
  const entries = peers.filter(isEntryPeer);
  return {
    ...state,
    devices: [...state.devices, device],
    addresses: state.addresses.concat(peers.map(({ near }) => ({ iface, address: hostCidr(near) }))),
    neighbours: state.neighbours.concat(
      peers.map(({ far, lease }) => ({ iface, ip: far, mac: transitMac(lease.nodeId) })),
    ),
    fdb: state.fdb.concat(
      peers.map(({ subnet, lease }) => ({ iface, mac: transitMac(lease.nodeId), dst: cidrBase(subnet) })),
    ),
    routes: [
      ...state.routes,
      ...peers.map(({ near, far }) => route({ table: MAIN_TABLE, dst: hostCidr(far), via: null, src: near })),
      ...entries.map((peer) => route({ table: replyTable(peer), dst: ANYWHERE, via: peer.far, src: null })),
    ],
    rules: [...state.rules, ...sourceRules(sourceRoutes), ...replyRules(entries), ...targetRules(peers)],
  };
}

function route(fields: Pick<Route, 'table' | 'dst' | 'via' | 'src'>): Route {
  const onlink = fields.via !== null;
  return {
    ...fields,
    type: 'unicast',
    iface: TRANSIT_DEVICE,
    onlink,
    mtu: MTU,
    isMtuLocked: true,
    metric: ROUTE_METRIC,
  };
}

/**
 * The rules that send marked replies to the table of their source address. They come before the rule of `replyRules`
 * that sends all packets from the tunnel to the main table.
 */
function sourceRules(sourceRoutes: readonly SourceRoute[]): readonly Rule[] {
  const tables = new Map(sourceRoutes.map(({ mark, table }) => [mark, table]));
  const common = { family: 4, priority: TRANSIT_RULE_PRIORITY - 1, to: null, iif: TRANSIT_DEVICE } as const;
  return [...tables].map(([mark, table]) => ({ ...common, mark, mask: 0xffff_ffff, table }));
}

function replyRules(entries: readonly TransitPeer[]): readonly Rule[] {
  if (entries.length === 0) return [];
  const common = { family: 4, to: null } as const;
  return [
    // Look up packets from the tunnel in the main table. Otherwise, with src_valid_mark (which wg-quick sets), the
    // reverse path check of a marked reply would use the entry host's reply table.
    { ...common, priority: TRANSIT_RULE_PRIORITY, iif: TRANSIT_DEVICE, mark: 0, mask: 0, table: MAIN_TABLE },
    ...entries.map(replyTable).map((table) => ({
      ...common,
      priority: TRANSIT_RULE_PRIORITY + 1,
      mark: table,
      mask: 0xffff_ffff,
      table,
    })),
  ];
}

/**
 * The rule that routes forwarded packets to their target hosts by the main table. Otherwise a foreign rule "from
 * SUBNET" that matches the client's address would divert them.
 */
function targetRules(peers: readonly TransitPeer[]): readonly Rule[] {
  if (!peers.some(({ isTarget }) => isTarget)) return [];
  const selector = { family: 4, to: TRANSIT_RANGE, mark: 0, mask: 0 } as const;
  return [{ ...selector, priority: RULE_PRIORITY_NETWORK, table: MAIN_TABLE, onlyBesideForeign: true }];
}

function transitMac(nodeId: NodeId): Mac {
  return localMac(Buffer.from(nodeId, 'hex').subarray(-MAC_BYTES));
}
