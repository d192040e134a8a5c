/**
 * Encodes echo requests of ICMP and ICMPv6 and decodes their answers. Pure. What arrives on a raw socket may come from
 * anybody: it may be too short, of another type, or an answer to another program.
 */
import { internetChecksum } from '../../lib/net/checksum.ts';
import type { Family } from '../../lib/net/ip.ts';

/** What an echo request carries and its answer repeats. */
export interface Echo {
  readonly identifier: number;
  readonly sequence: number;
  /** Sixteen random bytes, so that nobody can forge an answer without having seen the request. */
  readonly nonce: Buffer;
  /** The length of the whole IP packet. */
  readonly length: number;
}

export const NONCE_BYTES = 16;
const ICMP_BYTES = 8;
const IP_BYTES: Readonly<Record<Family, number>> = { 4: 20, 6: 40 };
const REQUEST: Readonly<Record<Family, number>> = { 4: 8, 6: 128 };
export const ECHO_REPLY: Readonly<Record<Family, number>> = { 4: 0, 6: 129 };
/** The offset of the identifier in an ICMP message. */
export const IDENTIFIER_OFFSET = 4;

/** The length of the shortest IP packet that carries a nonce. */
export function shortestEcho(family: Family): number {
  return IP_BYTES[family] + ICMP_BYTES + NONCE_BYTES;
}

/**
 * The ICMP message of a request, without the IP header, which the kernel adds. For ICMPv6 the kernel also fills in the
 * checksum.
 */
export function encodeRequest(family: Family, { identifier, sequence, nonce, length }: Echo): Buffer {
  const message = Buffer.alloc(Math.max(length, shortestEcho(family)) - IP_BYTES[family]);
  message[0] = REQUEST[family];
  message.writeUInt16BE(identifier, IDENTIFIER_OFFSET);
  message.writeUInt16BE(sequence, 6);
  nonce.copy(message, ICMP_BYTES, 0, NONCE_BYTES);
  if (family === 4) message.writeUInt16BE(internetChecksum(message), 2);
  return message;
}

/**
 * Decodes what a raw socket received: with the IP header for IPv4, without it for IPv6. Null for anything but an echo
 * reply.
 */
export function decodeReply(family: Family, datagram: Buffer): Echo | null {
  const header = family === 4 ? 4 * ((datagram[0] ?? 0) & 0xf) : 0;
  const message = datagram.subarray(header);
  if (header > 0 && header < IP_BYTES[4]) return null;
  if (message.length < ICMP_BYTES + NONCE_BYTES || message[0] !== ECHO_REPLY[family] || message[1] !== 0)
    return null;
  return {
    identifier: message.readUInt16BE(IDENTIFIER_OFFSET),
    sequence: message.readUInt16BE(6),
    nonce: message.subarray(ICMP_BYTES, ICMP_BYTES + NONCE_BYTES),
    length: IP_BYTES[family] + message.length,
  };
}
