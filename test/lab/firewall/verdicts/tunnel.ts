/** Wraps probes in VXLAN and unwraps them, in place of the peer's kernel. Pure. */
import type { Family, Ip } from '../../../../src/lib/net/ip.ts';
import { isIpv6, PROTOCOL, protocolOf, vxlanPacket } from '../../../support/lab/crafted-packets.ts';
import { addressIn, HOST } from './layout.ts';
import { PROBE_DSCP, TUNNEL_PORT } from './probes.ts';

/** The MAC addresses of the peer's and the host's VXLAN device. */
export type TunnelMacs = ReadonlyMap<Family, readonly [peer: Buffer, host: Buffer]>;

/** Matches the outer packets that `wrap` builds, and none of the agents'. */
export const OUTER_PROBES = `-p udp --dport ${TUNNEL_PORT} -m dscp --dscp ${PROBE_DSCP}`;

const UDP_HEADER_BYTES = 8;
/** The headers of UDP, VXLAN and Ethernet. */
const OUTER_HEADERS_BYTES = UDP_HEADER_BYTES + 8 + 14;

/** The outer packet from `from` to the host. Its frame claims to be from the peer's device. */
export function wrap(inner: Buffer, from: Ip, macs: TunnelMacs): Buffer {
  const family = isIpv6(inner) ? 6 : 4;
  const [to, devices] = [addressIn(HOST, family), macs.get(family)];
  if (to === undefined || devices === undefined) throw new Error(`there is no IPv${family} tunnel`);
  return vxlanPacket({ from, to, tos: PROBE_DSCP << 2 }, devices, inner);
}

/** The inner packet; null if this is no outer packet. */
export function unwrap(packet: Buffer): Buffer | null {
  const datagram = packet.subarray(isIpv6(packet) ? 40 : 20);
  const isOuter = protocolOf(packet) === PROTOCOL.udp && isOuterDatagram(datagram);
  return isOuter ? datagram.subarray(OUTER_HEADERS_BYTES) : null;
}

/** A plain probe of the tunnel's port is too short to hold a frame. */
export function isOuterDatagram(datagram: Buffer): boolean {
  return datagram.length > OUTER_HEADERS_BYTES && datagram.readUInt16BE(2) === TUNNEL_PORT;
}
