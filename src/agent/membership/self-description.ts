/**
 * Computes the description that this host announces: its name, its addresses, and the MACs and the key of its tunnels.
 */

import type { WireguardKeys } from '../../cluster/certificates/wireguard-keys.ts';
import type { SelfDescription } from '../../cluster/lease-holder.ts';
import type { Lease, LeaseAttributes, WireguardData } from '../../cluster/state/lease.ts';
import { leftAt } from '../../cluster/state/lease-commands.ts';
import type { NodeId } from '../../cluster/state/node-id.ts';
import { type ClusterState, drainingLeases, ownLease } from '../../cluster/state/state.ts';
import type { AgentOptions } from '../../config/agent-options.ts';
import { networkFamilies } from '../../config/network-config.ts';
import { controlAddress, type InterfaceSelection } from '../../dataplane/interface/interface-selection.ts';
import { deviceMac, hasVxlan, vtepMac } from '../../dataplane/tunnels/vxlan.ts';
import { type Family, ipFamily } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';

/** The MACs of flannel's devices on this host that are taken over, by family. */
export type TakenDevices = ReadonlyMap<Family, Mac>;

/**
 * This host's description for its lease and member record. Null while the interface is not known, or if the network
 * needs an address that the interface lacks and that this host has never announced. An announced address that is
 * missing for now stays in the description, because a link that goes down loses its IPv6 addresses and later gets the
 * same ones back.
 */
export function describeSelf(
  options: AgentOptions,
  nodeId: NodeId,
  selection: InterfaceSelection | null,
  state: ClusterState | null,
  keys: WireguardKeys,
  /** The MACs of the devices taken over from flannel, which are announced with the first lease. */
  taken: TakenDevices = new Map(),
): SelfDescription | null {
  const member = state?.members.get(nodeId);
  if (selection === null || state === null || member === undefined) return null;
  const attributes = attributesOf(nodeId, selection, state, keys, taken);
  // Keep the address family that this host joined with: the other hosts may not reach it over the other family.
  const family = ipFamily(member.address);
  const isThere = (family === 4 ? selection.publicIp : selection.publicIpv6) !== null;
  const address = isThere ? controlAddress(selection, family) : member.address;
  return attributes && { profile: { name: options.name, address, port: options.port }, attributes };
}

function attributesOf(
  nodeId: NodeId,
  { host, publicIp, publicIpv6 }: InterfaceSelection,
  state: ClusterState,
  keys: WireguardKeys,
  taken: TakenDevices,
): LeaseAttributes | null {
  const { Backend: backend } = state.config;
  const lease = ownLease(state, nodeId);
  const known = lease?.attributes;
  const families = networkFamilies(state.config);
  const ipv4 = families.includes(4) ? (publicIp ?? known?.publicIp ?? null) : null;
  const ipv6 = families.includes(6) ? (publicIpv6 ?? known?.publicIpv6 ?? null) : null;
  if (families.some((family) => (family === 4 ? ipv4 : ipv6) === null)) return null;
  const macOf = (family: Family): Mac =>
    lease === undefined ? (taken.get(family) ?? vtepMac(nodeId, family)) : deviceMac(lease, family);
  // The VXLAN device is announced in an encrypted network too, so that VXLAN works as soon as encryption is off.
  const device = (family: Family) =>
    hasVxlan(backend) && families.includes(family) ? { VNI: backend.VNI, VtepMAC: macOf(family) } : null;
  const backendV6Data = device(6);
  const attributes = {
    publicIp: ipv4,
    publicIpv6: ipv6,
    interfaceIp: ipv4 && (host.address ?? known?.interfaceIp ?? ipv4),
    linkMtu: host.mtu,
    backendType: backend.Type,
    backendData: device(4),
    ...(backendV6Data && { backendV6Data }),
  };
  if (state.config.Encryption === undefined) return attributes;
  return {
    ...attributes,
    wireguard: ownKey(keys, lease ?? drainingLeases(state, nodeId)[0] ?? leftAt(state, attributes)[0]),
  };
}

/**
 * The WireGuard key to announce: the key in `lease`, which peers know already, if this host has its private key; else a
 * new key.
 */
function ownKey(keys: WireguardKeys, lease: Lease | undefined): WireguardData {
  const known = lease?.attributes.wireguard;
  return known !== undefined && keys.privateKey(known) !== null ? known : keys.create();
}
