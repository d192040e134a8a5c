/**
 * The content of a decrypted datagram: an acknowledgement, the number of writes to the sender's disk, and the Raft
 * messages that the sender queued for us in one turn of its event loop. Pure.
 *
 *   flags u8 (1: acknowledge at once) | acknowledged u32 | write sequence u64 | ( length u16 | message ) ...
 */
import { ByteReader, ByteWriter, DecodeError } from '../storage/bytes.ts';
import { MAX_SEALED_BYTES } from './datagram-keys.ts';

const FLAG_ASKS = 1;
const HEADER_BYTES = 1 + 4 + 8;
const LENGTH_BYTES = 2;

/** Largest message that fits into a datagram. */
export const MAX_PACKED_BYTES: number = MAX_SEALED_BYTES - HEADER_BYTES - LENGTH_BYTES;

export interface Packet {
  /** True if the receiver must acknowledge this datagram even if it has nothing else to send. */
  readonly asks: boolean;
  /** One more than the highest counter that the sender has accepted with the keys of this datagram; 0 if none. */
  readonly acknowledged: number;
  /** The number of durable writes to the sender's disk, for rollback detection. */
  readonly writeSequence: number;
  readonly messages: readonly Uint8Array[];
}

export function encodePacket({ asks, acknowledged, writeSequence, messages }: Packet): Uint8Array {
  const to = new ByteWriter(messages.reduce((bytes, message) => bytes + packedBytes(message), HEADER_BYTES));
  to.u8(asks ? FLAG_ASKS : 0);
  to.u32(acknowledged);
  to.u64(writeSequence);
  for (const message of messages) {
    to.u16(message.length);
    to.raw(message);
  }
  return to.finish();
}

/** Decodes a packet. Throws DecodeError. The messages are views into `bytes`. */
export function decodePacket(bytes: Uint8Array): Packet {
  const from = new ByteReader(bytes);
  const flags = from.u8();
  if (flags > FLAG_ASKS) throw new DecodeError(`datagram flags ${flags} are not known`);
  const acknowledged = from.u32();
  const writeSequence = from.u64();
  const messages: Uint8Array[] = [];
  while (from.remaining > 0) messages.push(from.raw(from.u16()));
  return { asks: flags === FLAG_ASKS, acknowledged, writeSequence, messages };
}

/** The number of leading messages that fit into one packet, at least one. */
export function takePacket(messages: readonly Uint8Array[]): number {
  let bytes = HEADER_BYTES;
  let count = 0;
  for (const message of messages) {
    bytes += packedBytes(message);
    if (bytes > MAX_SEALED_BYTES && count > 0) break;
    count += 1;
  }
  return count;
}

function packedBytes(message: Uint8Array): number {
  return LENGTH_BYTES + message.length;
}
