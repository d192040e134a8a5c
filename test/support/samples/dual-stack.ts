/**
 * Desired states of a dual stack host with everything that the data plane can hold: a device for each family, peers on
 * direct and tunnelled paths, and the probes' tables and rules. The host has 10.99.1.11 and fd00:99:1::11 on `eth0`.
 */

import { type Cidr, cidrBase, hostCidr, toCidr } from '../../../src/lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip, toIp } from '../../../src/lib/net/ip.ts';
import { linkLocalOf } from '../../../src/lib/net/mac.ts';
import type { DesiredState, Route } from '../../../src/linux/desired-state.ts';
import { ROUTE_METRIC } from '../../../src/linux/ownership.ts';
import { PROBE_MARK_MASK, PROBE_ROUTING } from '../../../src/linux/probes/probe-routing.ts';
import { mac, route, unreachable, vxlanDevice } from './kernel.ts';

export interface DualStackOptions {
  /** The numbers of the peers on each kind of path. */
  readonly direct?: readonly number[];
  readonly tunnelled?: readonly number[];
  /** The last number of the host's own address. */
  readonly self?: number;
  /** The number of the host's own subnet. */
  readonly own?: number;
  readonly port?: number;
  /** What is added to a peer's number to give the last number of its address. */
  readonly offset?: number;
}

/** A desired state. Without tunnelled peers it has no devices. */
export function dualStack(options: DualStackOptions = {}): DesiredState {
  const parts = FAMILIES.map((family) => oneFamily(family, options));
  return {
    devices: parts.flatMap(({ devices }) => devices),
    addresses: parts.flatMap(({ addresses }) => addresses),
    routes: parts.flatMap(({ routes }) => routes),
    rules: parts.flatMap(({ rules }) => rules),
    neighbours: parts.flatMap(({ neighbours }) => neighbours),
    fdb: parts.flatMap(({ fdb }) => fdb),
  };
}

export function deviceName(family: Family): string {
  return family === 4 ? 'flannel.1' : 'flannel-v6.1';
}

function subnetOf(family: Family, peer: number): Cidr {
  return toCidr(family === 4 ? `10.5.${peer}.0/24` : `fd00:5:${peer}::/64`);
}

export function addressOf(family: Family, number: number): Ip {
  return toIp(family === 4 ? `10.99.1.${number}` : `fd00:99:1::${number}`);
}

function oneFamily(
  family: Family,
  { direct = [2, 4], tunnelled = [3, 5], self = 11, own = 1, port = 8472, offset = 10 }: DualStackOptions,
): DesiredState {
  const iface = deviceName(family);
  const hasDevice = tunnelled.length > 0;
  const base = (peer: number): Ip => cidrBase(subnetOf(family, peer));
  const gateway = (peer: number): Ip => (family === 4 ? base(peer) : linkLocalOf(mac(peer)));
  const throughTunnel = (peer: number): Route =>
    route(subnetOf(family, peer), gateway(peer), { iface, onlink: family === 4, src: base(own) });
  const directly = (peer: number): Route =>
    route(subnetOf(family, peer), addressOf(family, peer + offset), { mtu: peer % 2 === 0 ? null : 1400 });
  const probeTable = (table: number, routes: readonly Route[]): readonly Route[] => [
    ...routes.slice(0, 1).map((first) => ({ ...first, table, dst: hostCidr(cidrBase(first.dst)) })),
    unreachable(family === 4 ? '0.0.0.0/0' : '::/0', { table, metric: ROUTE_METRIC }),
  ];
  const rule = { family, to: null, mask: PROBE_MARK_MASK };
  return {
    devices: hasDevice ? [vxlanDevice({ name: iface, port, local: addressOf(family, self), mtu: 1430 })] : [],
    addresses: [{ iface: hasDevice ? iface : 'lo', address: hostCidr(base(own)) }],
    routes: [
      ...direct.map(directly),
      ...tunnelled.map(throughTunnel),
      unreachable(family === 4 ? '10.5.0.0/16' : 'fd00:5::/32'),
      ...probeTable(PROBE_ROUTING.direct.table, direct.map(directly)),
      ...probeTable(PROBE_ROUTING.tunnel.table, tunnelled.map(throughTunnel)),
    ],
    rules: [
      {
        ...rule,
        priority: PROBE_ROUTING.direct.priority,
        mark: PROBE_ROUTING.direct.mark,
        table: PROBE_ROUTING.direct.table,
      },
      {
        ...rule,
        priority: PROBE_ROUTING.tunnel.priority,
        mark: PROBE_ROUTING.tunnel.mark,
        table: PROBE_ROUTING.tunnel.table,
      },
    ],
    neighbours: tunnelled.map((peer) => ({ iface, ip: gateway(peer), mac: mac(peer) })),
    fdb: tunnelled.map((peer) => ({ iface, mac: mac(peer), dst: addressOf(family, peer + offset) })),
  };
}
