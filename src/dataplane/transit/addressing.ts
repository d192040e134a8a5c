/**
 * The addresses of the transit tunnel, which carries forwarded ports from the hosts that accept the
 * connections (entries) to those that serve them (targets), between their base addresses. Each host has a
 * transit address for each peer, so the destination of a connection tells a target which entry gets the
 * replies. Pure.
 */
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrBase, toCidr } from '../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../lib/net/ip.ts';
import { TRANSIT_TABLES } from '../../linux/ownership.ts';
import type { VxlanId } from '../firewall/rules/config.ts';
import { hasVxlan } from '../tunnels/vxlan.ts';

/** The range of all transit addresses. It is reserved, and not routed on the internet. */
export const TRANSIT_RANGE: Cidr = toCidr('247.0.0.0/8');
/**
 * The TCP port that entries probe. The target's kernel resets the connection, which shows that the tunnel
 * works.
 */
export const TRANSIT_PROBE_PORT = 9;

const DEFAULT_PORT = 8472;
const VNI = 6473;

/**
 * The transit address that one host has for a peer. A slot is a host's number; it is below TRANSIT_TABLES.count, and so
 * has 12 bits.
 */
export function transitAddress(ownerSlot: number, peerSlot: number): Ip {
  return ipAdd(cidrBase(TRANSIT_RANGE), ownerSlot * TRANSIT_TABLES.count + peerSlot);
}

/**
 * The port and VNI of the transit device. It uses the port of the cluster's VXLAN, which is already open in
 * firewalls. If that VXLAN has GBP (Group Based Policy), it uses another port, because devices on one port share the
 * GBP setting, and GBP overwrites packet marks.
 */
export function transitVxlan({ Backend: backend }: NetworkConfig): VxlanId {
  if (!hasVxlan(backend)) return { port: DEFAULT_PORT, vni: VNI };
  if (backend.Type === 'vxlan' && backend.GBP)
    return { port: otherThan(backend.Port, DEFAULT_PORT), vni: VNI };
  return { port: backend.Port, vni: otherThan(backend.VNI, VNI) };
}

function otherThan(taken: number, wanted: number): number {
  return wanted === taken ? wanted + 1 : wanted;
}
