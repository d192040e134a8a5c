/**
 * The vxlan device and what a peer behind it needs: a neighbour that stands for the peer's device, an FDB entry for its
 * MAC, and a route. Used by the vxlan backend and by host-gw as its fallback. Pure.
 */
import type { HostGwBackend, VxlanBackend } from '../config/network-config.ts';
import type { FdbEntry, Neighbour, Route, VxlanDevice } from '../kernel/desired-state.ts';
import { MAIN_TABLE, PROBE_TABLE_TUNNEL, ROUTE_METRIC } from '../kernel/ownership.ts';
import { cidrBase, hostCidr } from '../net/cidr.ts';
import type { Family, Ip } from '../net/ip.ts';
import { linkLocalOf, localMac, MAC_BYTES, type Mac } from '../net/mac.ts';
import { type HostInterface, hostAddress } from '../path/interface-selection.ts';
import type { Lease, LeaseSide, NodeId } from '../state/lease.ts';

/** What the tunnel adds to a packet: outer IP header (20 or 40), UDP (8), vxlan (8), inner Ethernet header (14). */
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
 * The MAC of a host's vxlan device. The lease says it, because that is where peers send to: a host that was taken over
 * from flannel keeps the MAC that flannel chose.
 */
export function deviceMac({ nodeId, attributes }: Pick<Lease, 'nodeId' | 'attributes'>, family: Family): Mac {
  const data = family === 4 ? attributes.backendData : attributes.backendV6Data;
  return data?.VtepMAC ?? vtepMac(nodeId, family);
}

/** A MAC made from the node id, so that a device that is made again has the same one. */
export function vtepMac(nodeId: NodeId, family: Family = 4): Mac {
  const bytes = Buffer.from(nodeId, 'hex');
  return localMac(family === 4 ? bytes : bytes.subarray(MAC_BYTES));
}

/** The longest outer packet. */
export function outerMtu(backend: HostGwBackend | VxlanBackend, linkMtu: number): number {
  return backend.MTU === 0 ? linkMtu : backend.MTU;
}

/** The device of this host; null without an address to send from. It hangs on no interface, so it outlives the NIC. */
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
 * The route that containers' packets take through the tunnel; null for a peer that publishes no device. `src` is the source
 * of what this host itself sends: the base address of its subnet, so that the answer comes back through the tunnel. `mtu` is
 * the longest packet that is known to get through.
 */
export function vxlanRoute(device: VxlanDevice, peer: LeaseSide, src: Ip, mtu: number): Route | null {
  const via = nextHop(peer);
  return (
    via && {
      table: MAIN_TABLE,
      dst: peer.subnet,
      type: 'unicast',
      via,
      iface: device.name,
      onlink: peer.family === 4,
      src,
      mtu: mtu < device.mtu ? mtu : null,
      metric: ROUTE_METRIC,
    }
  );
}

/** The route that probes of the tunnel take, whichever path packets use now: to the address in the peer's subnet at which
 *  its kernel answers. */
export function vxlanProbeRoute(device: VxlanDevice, peer: LeaseSide, src: Ip): Route | null {
  const route = vxlanRoute(device, peer, src, device.mtu);
  return route && { ...route, table: PROBE_TABLE_TUNNEL, dst: hostCidr(cidrBase(peer.subnet)) };
}

/** The neighbour and FDB entry that the device needs to reach a peer; null for a peer that publishes no device. */
export function vxlanEntries(
  device: VxlanDevice,
  peer: LeaseSide,
): { readonly neighbour: Neighbour; readonly fdb: FdbEntry } | null {
  const ip = nextHop(peer);
  if (peer.vxlan === null || ip === null) return null;
  const { VtepMAC: mac } = peer.vxlan;
  return { neighbour: { iface: device.name, ip, mac }, fdb: { iface: device.name, mac, dst: peer.publicIp } };
}

/**
 * The gateway that stands for a peer's device. In IPv6 it is link-local: Linux up to at least 6.18 refuses an `onlink`
 * gateway that another route leads elsewhere, and the direct route that is to be replaced leads to the base address of the
 * peer's subnet.
 */
function nextHop({ family, subnet, vxlan }: LeaseSide): Ip | null {
  if (vxlan === null) return null;
  return family === 6 ? linkLocalOf(vxlan.VtepMAC) : cidrBase(subnet);
}
