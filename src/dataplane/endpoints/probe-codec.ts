/**
 * The format of endpoint probes and their replies. Both have the same length, so a reply amplifies nothing. WireGuard
 * ignores them, because they start with none of its message types. Pure.
 *
 *     0  magic "tsfe"     8  key id      24  family (0, 4 or 6), zero, port      44  HMAC-SHA-256 of the
 *     4  type, 3 zeros   16  probe id    28  address, padded with zeros              rest, first 16 bytes
 */
import { createHmac, timingSafeEqual } from 'node:crypto';
import { ipBits, ipFamily, ipFromBytes, ipToBytes } from '../../lib/net/ip.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';

export const PROBE_MAGIC = 0x7473_6665;
export const PROBE_BYTES = 60;
export const KEY_ID_BYTES = 8;
const AT = { type: 4, keyId: 8, id: 16, family: 24, port: 26, ip: 28, tag: 44 } as const;
const TYPES = ['probe', 'reply'] as const;

export interface ProbeMessage {
  readonly type: (typeof TYPES)[number];
  /** A probe's id grows with the sender's clock, in microseconds. A reply repeats it. */
  readonly id: number;
  /** In a probe, the sender's endpoint on its NAT router, if it knows one. In a reply, where the probe came from. */
  readonly endpoint: UdpEndpoint | null;
}

/** The key for the messages from one host to another. */
export interface ProbeKey {
  /** Tells the receiver which key to use. In hexadecimal. */
  readonly id: string;
  readonly secret: Buffer;
}

export function encodeProbe({ type, id, endpoint }: ProbeMessage, key: ProbeKey): Buffer {
  const packet = Buffer.alloc(PROBE_BYTES);
  packet.writeUInt32BE(PROBE_MAGIC);
  packet[AT.type] = TYPES.indexOf(type);
  packet.write(key.id, AT.keyId, KEY_ID_BYTES, 'hex');
  packet.writeBigUInt64BE(BigInt(id), AT.id);
  if (endpoint !== null) {
    packet[AT.family] = ipFamily(endpoint.ip);
    packet.writeUInt16BE(endpoint.port, AT.port);
    packet.set(ipToBytes(endpoint.ip), AT.ip);
  }
  return signProbe(packet, key.secret);
}

/** Writes the tag of a packet, and returns the packet. */
export function signProbe(packet: Buffer, secret: Buffer): Buffer {
  tagOf(packet, secret).copy(packet, AT.tag);
  return packet;
}

/** The id of the key that a packet names; null if the packet is no probe or reply. */
export function keyIdOf(packet: Buffer): string | null {
  if (packet.length !== PROBE_BYTES || packet.readUInt32BE() !== PROBE_MAGIC) return null;
  return packet.toString('hex', AT.keyId, AT.keyId + KEY_ID_BYTES);
}

/** The message in a packet; null unless the packet is well-formed and was signed with this secret. */
export function decodeProbe(packet: Buffer, secret: Buffer): ProbeMessage | null {
  if (keyIdOf(packet) === null || !timingSafeEqual(packet.subarray(AT.tag), tagOf(packet, secret)))
    return null;
  const type = TYPES[packet.readUInt8(AT.type)];
  const id = Number(packet.readBigUInt64BE(AT.id));
  const family = packet.readUInt8(AT.family);
  if (type === undefined || !Number.isSafeInteger(id)) return null;
  if (family === 0) return { type, id, endpoint: null };
  if (family !== 4 && family !== 6) return null;
  const ip = ipFromBytes(packet, AT.ip, AT.ip + ipBits(family) / 8);
  return { type, id, endpoint: { ip, port: packet.readUInt16BE(AT.port) } };
}

function tagOf(packet: Buffer, secret: Buffer): Buffer {
  const digest = createHmac('sha256', secret).update(packet.subarray(0, AT.tag)).digest();
  return digest.subarray(0, PROBE_BYTES - AT.tag);
}
