/**
 * Reads and writes UDP datagrams with their IP headers. Pure. What is read comes from a container, and so may be malformed
 * in any way.
 */
import { checksumOfSum, wordSum } from './checksum.ts';
import { type Family, type Ip, ipFamily, ipFromBytes, writeIp } from './ip.ts';

export interface Datagram {
  readonly from: Ip;
  readonly fromPort: number;
  readonly to: Ip;
  readonly toPort: number;
  readonly payload: Buffer;
}

const UDP = 17;
const UDP_BYTES = 8;
const IP_BYTES: Readonly<Record<Family, number>> = { 4: 20, 6: 40 };
/**
 * The size of an address. The source and the destination address are the last fields of an IP header without
 * options.
 */
const ADDRESS_BYTES: Readonly<Record<Family, number>> = { 4: 4, 6: 16 };
const HOPS = 64;
/** The size of the data in one fragment. It must be a multiple of 8. */
const FRAGMENT_BYTES = 1_024;
const IPV6_FRAGMENT = 44;
const FRAGMENT_HEADER_BYTES = 8;

/** Parses an IP packet; null unless a whole UDP datagram directly follows its header. */
export function readDatagram(packet: Buffer): Datagram | null {
  const version = (packet[0] ?? 0) >> 4;
  if (version !== 4 && version !== 6) return null;
  const start = version === 4 ? ((packet[0] ?? 0) & 0xf) * 4 : IP_BYTES[6];
  if (start < IP_BYTES[version] || packet.length < start + UDP_BYTES) return null;
  if (packet[version === 4 ? 9 : 6] !== UDP) return null;
  const end = start + packet.readUInt16BE(start + 4);
  if (end < start + UDP_BYTES || end > packet.length) return null;
  const size = ADDRESS_BYTES[version];
  const source = IP_BYTES[version] - 2 * size;
  return {
    from: ipFromBytes(packet, source, source + size),
    fromPort: packet.readUInt16BE(start),
    to: ipFromBytes(packet, source + size, source + 2 * size),
    toPort: packet.readUInt16BE(start + 2),
    payload: packet.subarray(start + UDP_BYTES, end),
  };
}

/** Encodes a datagram as a whole IP packet. The kernel fills in the checksum of an IPv4 header. */
export function writeDatagram({ from, fromPort, to, toPort, payload }: Datagram): Buffer {
  const family = ipFamily(from);
  const start = IP_BYTES[family];
  const length = UDP_BYTES + payload.length;
  const packet = Buffer.allocUnsafe(start + length); // from Node's pool
  for (let at = 0; at < start + UDP_BYTES; at++) packet[at] = 0;
  if (family === 4) {
    packet[0] = 0x45;
    packet.writeUInt16BE(packet.length, 2);
    packet[8] = HOPS;
    packet[9] = UDP;
  } else {
    packet[0] = 0x60;
    packet.writeUInt16BE(length, 4);
    packet[6] = UDP;
    packet[7] = HOPS;
  }
  const addressesAt = start - 2 * ADDRESS_BYTES[family];
  writeIp(from, packet, addressesAt);
  writeIp(to, packet, addressesAt + ADDRESS_BYTES[family]);
  packet.writeUInt16BE(fromPort, start);
  packet.writeUInt16BE(toPort, start + 2);
  packet.writeUInt16BE(length, start + 4);
  packet.set(payload, start + UDP_BYTES);
  // The pseudo header consists of the addresses, the protocol and the length.
  const checksum = checksumOfSum(wordSum(packet, addressesAt) + UDP + length);
  // A checksum of 0 is sent as 0xffff, because in UDP 0 means "no checksum".
  packet.writeUInt16BE(checksum || 0xffff, start + 6);
  return packet;
}

/** Encodes a datagram from its UDP header on, for a socket on which the kernel adds the IP header. */
export function writeUdp(datagram: Datagram): Buffer {
  return writeDatagram(datagram).subarray(IP_BYTES[ipFamily(datagram.from)]);
}

/**
 * Splits a packet from `writeDatagram` into fragments that fit any link, because a raw socket does not fragment. `id`
 * is 1 to 65535.
 */
export function fragments(packet: Buffer, family: Family, id: number): readonly Buffer[] {
  const start = IP_BYTES[family];
  const data = packet.subarray(start);
  return Array.from({ length: Math.ceil(data.length / FRAGMENT_BYTES) }, (_, place) => {
    const offset = place * FRAGMENT_BYTES;
    const piece = data.subarray(offset, offset + FRAGMENT_BYTES);
    const more = Number(offset + piece.length < data.length);
    const header = Buffer.concat(
      [packet.subarray(0, start)],
      family === 4 ? start : start + FRAGMENT_HEADER_BYTES,
    );
    if (family === 4) {
      header.writeUInt16BE(start + piece.length, 2);
      header.writeUInt16BE(id, 4);
      header.writeUInt16BE((more << 13) | (offset / 8), 6);
    } else {
      header.writeUInt16BE(FRAGMENT_HEADER_BYTES + piece.length, 4);
      header[6] = IPV6_FRAGMENT;
      header[start] = UDP;
      header.writeUInt16BE(offset | more, start + 2);
      header.writeUInt32BE(id, start + 4);
    }
    return Buffer.concat([header, piece]);
  });
}
