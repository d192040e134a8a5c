/**
 * The keys for the datagrams between two replicas. They are exported from the mutual TLS 1.3 connection of the pair
 * (RFC 8446, 7.5). After the handshake both ends have them and nobody else does, so there is no key exchange of our
 * own.
 *
 *   datagram   version u8 | key id u64 | counter u64 | ciphertext | tag 16      AES-256-GCM
 *
 * The header is authenticated, and the key derivation binds the keys to both replicas and the cluster. Each direction
 * has its own key, and its counter only grows. Keys are never stored on disk, so a restart cannot reuse a nonce. Most
 * foreign datagrams are rejected by their 17-byte header, the others by the authentication tag.
 */
import { createCipheriv, createDecipheriv, createSecretKey, type KeyObject } from 'node:crypto';
import { assert, type ReplicaId } from '../core/types.ts';
import { KEY_DATAGRAMS_MAX, MAX_DATAGRAM_BYTES } from '../limits.ts';
import { ReplayWindow } from './replay-window.ts';

/** The part of a TLS session that keys are derived from. */
export interface KeyExporter {
  exportKeyingMaterial(label: string, length: number, context: Buffer): Buffer;
}

const CIPHER = 'aes-256-gcm';
const LABEL = 'EXPORTER-tsflannel-raft-datagram';
const FRAME_VERSION = 1;
const ID_BYTES = 8;
const HEADER_BYTES = 1 + ID_BYTES + 8;
const TAG_BYTES = 16;
const KEY_BYTES = 32;
/** The length of the nonce salt: 96 bits, as for the nonces of TLS 1.3 (RFC 8446, 5.3). */
const SALT_BYTES = 12;
const DIRECTION_BYTES = KEY_BYTES + SALT_BYTES;

/** Largest plaintext that fits into a datagram. */
export const MAX_SEALED_BYTES: number = MAX_DATAGRAM_BYTES - HEADER_BYTES - TAG_BYTES;

/** Identifies a set of keys in the header of a datagram. */
export type KeyId = bigint;

interface Direction {
  readonly key: KeyObject;
  readonly salt: Buffer;
}

/** Returns the key id in the header, or undefined if `frame` cannot be one of our datagrams. */
export function keyIdOf(frame: Buffer): KeyId | undefined {
  const fits = frame.length >= HEADER_BYTES + TAG_BYTES && frame.length <= MAX_DATAGRAM_BYTES;
  return fits && frame[0] === FRAME_VERSION ? frame.readBigUInt64BE(1) : undefined;
}

export class DatagramKeys {
  readonly id: KeyId;
  readonly #idBytes: Buffer;
  readonly #outbound: Direction;
  readonly #inbound: Direction;
  readonly #window = new ReplayWindow();
  #nextCounter = 0;

  /**
   * Derives the keys. Both ends get the same ones, with `self` and `peer` swapped. Call it once for each connection: a
   * second object would start counting at 0 again and reuse nonces.
   */
  static derive(exporter: KeyExporter, context: Uint8Array, self: ReplicaId, peer: ReplicaId): DatagramKeys {
    return new DatagramKeys(exporter, context, self, peer);
  }

  private constructor(exporter: KeyExporter, context: Uint8Array, self: ReplicaId, peer: ReplicaId) {
    assert(self !== peer, `replica ${self} cannot share keys with itself`);
    const pair = Buffer.alloc(16);
    pair.writeBigUInt64BE(BigInt(Math.min(self, peer)), 0);
    pair.writeBigUInt64BE(BigInt(Math.max(self, peer)), 8);
    const bytes = exporter.exportKeyingMaterial(
      LABEL,
      ID_BYTES + 2 * DIRECTION_BYTES,
      Buffer.concat([pair, context]),
    );
    this.#idBytes = bytes.subarray(0, ID_BYTES);
    this.id = this.#idBytes.readBigUInt64BE(0);
    const upwards = directionFrom(bytes.subarray(ID_BYTES, ID_BYTES + DIRECTION_BYTES));
    const downwards = directionFrom(bytes.subarray(ID_BYTES + DIRECTION_BYTES));
    this.#outbound = self < peer ? upwards : downwards;
    this.#inbound = self < peer ? downwards : upwards;
  }

  /** True once half of the allowed datagrams have been sent with these keys, so that they should be renewed. */
  get isWorn(): boolean {
    return this.#nextCounter >= KEY_DATAGRAMS_MAX / 2;
  }

  /** The number of sealed datagrams, which is also the next counter. */
  get sealedCount(): number {
    return this.#nextCounter;
  }

  /** One more than the highest counter that was accepted; 0 before the first datagram. */
  get acceptedCount(): number {
    return this.#window.newest + 1;
  }

  /** Encrypts a datagram. Returns null if all counters are used. */
  seal(plaintext: Uint8Array): Buffer | null {
    assert(plaintext.length <= MAX_SEALED_BYTES, `datagram too large: ${plaintext.length} bytes`);
    if (this.#nextCounter >= KEY_DATAGRAMS_MAX) return null;
    const counter = this.#nextCounter++;
    const header = Buffer.allocUnsafe(HEADER_BYTES);
    header[0] = FRAME_VERSION;
    this.#idBytes.copy(header, 1);
    header.writeBigUInt64BE(BigInt(counter), 1 + ID_BYTES);
    const { key, salt } = this.#outbound;
    const cipher = createCipheriv(CIPHER, key, nonceFrom(salt, header), { authTagLength: TAG_BYTES });
    cipher.setAAD(header);
    const ciphertext = cipher.update(plaintext);
    cipher.final();
    return Buffer.concat([header, ciphertext, cipher.getAuthTag()]);
  }

  /** Decrypts a datagram that carries our key id. Returns null if it is forged, damaged or repeated. */
  open(frame: Buffer): Buffer | null {
    const counter = frame.readBigUInt64BE(1 + ID_BYTES);
    if (counter >= BigInt(KEY_DATAGRAMS_MAX)) return null;
    const header = frame.subarray(0, HEADER_BYTES);
    const tagAt = frame.length - TAG_BYTES;
    const { key, salt } = this.#inbound;
    const decipher = createDecipheriv(CIPHER, key, nonceFrom(salt, header), { authTagLength: TAG_BYTES });
    decipher.setAAD(header);
    decipher.setAuthTag(frame.subarray(tagAt));
    const plaintext = decipher.update(frame.subarray(HEADER_BYTES, tagAt));
    try {
      decipher.final();
    } catch {
      return null;
    }
    return this.#window.accept(Number(counter)) ? plaintext : null;
  }
}

function directionFrom(bytes: Buffer): Direction {
  return { key: createSecretKey(bytes.subarray(0, KEY_BYTES)), salt: Buffer.from(bytes.subarray(KEY_BYTES)) };
}

/** Builds the nonce: the salt, with its last 8 bytes XORed with the datagram's counter. */
function nonceFrom(salt: Buffer, header: Buffer): Buffer {
  const nonce = Buffer.from(salt);
  const counterAt = 1 + ID_BYTES;
  for (let i = 0; i < 8; i++)
    nonce[SALT_BYTES - 8 + i] = (nonce[SALT_BYTES - 8 + i] ?? 0) ^ (header[counterAt + i] ?? 0);
  return nonce;
}
