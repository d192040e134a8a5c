/**
 * Builds entries of the kernel for tests, each with ordinary values and the differences that a test names. The sample host
 * has the address 10.99.1.11 on `eth0`, and the container network is 10.5.0.0/16.
 */
import { delta, plan } from '../../../src/dataplane/kernel/delta.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Link, LinkAddress } from '../../../src/lib/net/link.ts';
import { localMac, type Mac } from '../../../src/lib/net/mac.ts';
import type { DesiredState, Route, VxlanDevice } from '../../../src/linux/desired-state.ts';
import type { ActualRoute, ActualRule, Kernel, Op } from '../../../src/linux/kernel.ts';
import {
  LAST_RESORT_METRIC,
  MAIN_TABLE,
  ROUTE_METRIC,
  ROUTE_PROTOCOL,
} from '../../../src/linux/ownership.ts';

export const NODE_ID = '0123456789abcdef0123456789abcdef';
const PROTOCOL_STATIC = 4;

/** A desired tsflannel route, by `eth0`. */
export function route(dst: string, via: string | null = '10.99.1.12', more: Partial<Route> = {}): Route {
  return {
    table: MAIN_TABLE,
    dst: toCidr(dst),
    type: 'unicast',
    via: via === null ? null : toIp(via),
    iface: 'eth0',
    onlink: false,
    src: null,
    mtu: null,
    metric: ROUTE_METRIC,
    ...more,
  };
}

/** A desired unreachable route, by default that of the whole container network. */
export function unreachable(dst = '10.5.0.0/16', more: Partial<Route> = {}): Route {
  return route(dst, null, { type: 'unreachable', iface: null, metric: LAST_RESORT_METRIC, ...more });
}

/** A desired route as the kernel lists it once we have added it. */
export function installed(desired: Route): ActualRoute {
  return { ...desired, protocol: ROUTE_PROTOCOL, plain: true };
}

/** A static route of another program, through the router 10.99.1.1. */
export function foreignRoute(dst: string, more: Partial<ActualRoute> = {}): ActualRoute {
  return { ...route(dst, '10.99.1.1'), metric: 0, protocol: PROTOCOL_STATIC, plain: true, ...more };
}

/** An IPv4 routing rule of another program, by default for all packets. */
export function foreignRule(priority: number, table: number, more: Partial<ActualRule> = {}): ActualRule {
  return { family: 4, priority, to: null, mark: 0, mask: 0, table, protocol: 0, plain: true, ...more };
}

/** The desired VXLAN device of the sample host. */
export function vxlanDevice(more: Partial<VxlanDevice> = {}): VxlanDevice {
  return {
    name: 'flannel.1',
    vni: 1,
    port: 8472,
    local: toIp('10.99.1.11'),
    mac: localMac(Buffer.from(NODE_ID, 'hex')),
    mtu: 1450,
    learning: false,
    gbp: false,
    ...more,
  };
}

export function mac(number: number): Mac {
  return localMac(Uint8Array.of(2, 0, 0, 0, number >> 8, number));
}

export function link(name: string, index: number, more: Partial<Link> = {}): Link {
  const physical = { kind: null, alias: null, mac: null, master: null, vxlan: null };
  return { index, name, ...physical, mtu: 1500, up: true, loopback: false, ...more };
}

export function address(iface: string, ip: string, more: Partial<LinkAddress> = {}): LinkAddress {
  const flags = { permanent: true, deprecated: false, temporary: false, tentative: false };
  return {
    iface,
    ip: toIp(ip),
    prefixLength: 24,
    label: iface,
    metric: 0,
    scope: 'global',
    ...flags,
    ...more,
  };
}

/** The operations that a pass of the reconciler would apply now. */
export async function opsTo(
  desired: DesiredState,
  kernel: Kernel,
  nodeId: string = NODE_ID,
): Promise<readonly Op[]> {
  return plan(delta(desired, await kernel.read(), nodeId), nodeId);
}
