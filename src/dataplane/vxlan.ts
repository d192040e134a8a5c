/**
 * The vxlan device, and the two entries for each peer behind it: a neighbour that stands for the peer's device, and an
 * FDB entry for its MAC. Used by the vxlan backend, and by host-gw as its fallback. Pure.
 */

import type { Lease, LeaseSide, NodeId } from '../cluster/state/lease.ts';
import type { HostGwBackend, VxlanBackend } from '../config/network-config.ts';
import { cidrBase } from '../lib/net/cidr.ts';
import type { Family } from '../lib/net/ip.ts';
import { linkLocalOf, localMac, MAC_BYTES, type Mac } from '../lib/net/mac.ts';
import type { FdbEntry, Neighbour, VxlanDevice } from '../linux/desired-state.ts';
import { type HostInterface, hostAddress } from './interface/interface-selection.ts';

/** The bytes that the tunnel adds to a packet: outer IP header (20 or 40), UDP (8), vxlan (8), inner Ethernet header (14). */
export const VXLAN_OVERHEAD_BYTES: Readonly<Record<Family, number>> = { 4: 50, 6: 70 };

/** The name of the vxlan device, as flannel calls it. Each family has a device of its own. */
export function vxlanDeviceName(vni: number, family: Family = 4): string {
  return family === 4 ? `flannel.${vni}` : `flannel-v6.${vni}`;
}

/** Whether an interface has the name of a vxlan device of ours, or of flanneld. */
export function isVxlanDeviceName(name: string): boolean {
  return /^flannel(-v6)?\.\d+$/.test(name);
}

/**
 * The MAC of a host's vxlan device. It is taken from the lease, because peers send to the MAC published there: a host
 * that was taken over from flannel keeps the MAC that flannel chose.
 */
export function deviceMac({ nodeId, attributes }: Pick<Lease, 'nodeId' | 'attributes'>, family: Family): Mac {
  const data = family === 4 ? attributes.backendData : attributes.backendV6Data;
  return data?.VtepMAC ?? vtepMac(nodeId, family);
}

/** The MAC for a vxlan device (VTEP), derived from the node id so that a recreated device gets the same MAC. */
export function vtepMac(nodeId: NodeId, family: Family = 4): Mac {
  const bytes = Buffer.from(nodeId, 'hex');
  return localMac(family === 4 ? bytes : bytes.subarray(MAC_BYTES));
}

/** The MTU for the tunnel's outer packets: the configured one, or else that of the link. */
export function outerMtu(backend: HostGwBackend | VxlanBackend, linkMtu: number): number {
  return backend.MTU === 0 ? linkMtu : backend.MTU;
}

/**
 * This host's vxlan device; null without an address to send from. It is bound to no NIC, so it survives a NIC's
 * removal.
 */
export function vxlanDevice(
  backend: HostGwBackend | VxlanBackend,
  own: Pick<Lease, 'nodeId' | 'attributes'>,
  host: HostInterface,
  family: Family,
): VxlanDevice | null {
  const local = hostAddress(host, family);
  if (local === null) return null;
  return {
    name: vxlanDeviceName(backend.VNI, family),
    vni: backend.VNI,
    port: backend.Port,
    local,
    mac: deviceMac(own, family),
    mtu: outerMtu(backend, host.mtu) - VXLAN_OVERHEAD_BYTES[family],
    learning: backend.Type === 'vxlan' && backend.Learning,
    gbp: backend.Type === 'vxlan' && backend.GBP,
  };
}

/**
 * The neighbour and the FDB entry that the device needs to reach a peer; null for a peer that publishes no device.
 * Routes take the neighbour as their gateway. In IPv6 the neighbour has a link-local address, not the base address of
 * the peer's subnet. Linux (up to at least 6.18) refuses an `onlink` gateway that is already routed elsewhere, and the
 * base address is routed by the direct route until that is replaced.
 */
export function vxlanEntries(
  { name: iface }: VxlanDevice,
  { family, subnet, publicIp, vxlan }: LeaseSide,
): { readonly neighbour: Neighbour; readonly fdb: FdbEntry } | null {
  if (vxlan === null) return null;
  const { VtepMAC: mac } = vxlan;
  const ip = family === 6 ? linkLocalOf(mac) : cidrBase(subnet);
  return { neighbour: { iface, ip, mac }, fdb: { iface, mac, dst: publicIp } };
}
