/**
 * The WireGuard keys of this host. The private key is derived from the identity key and a random salt, which the lease
 * holds beside the public key. So one entry of the log replaces the key on this host and for all peers, and no crash
 * can leave the disk and the log with different keys. Only a key that was taken over from flannel is stored in a file.
 */
import { createPrivateKey, createPublicKey, hkdfSync, randomBytes } from 'node:crypto';
import { readFileBounded } from '../../lib/files/atomic-file.ts';
import { isWireguardKey, WIREGUARD_KEY_BYTES } from '../../lib/net/wireguard-key.ts';
import type { WireguardData } from '../state/leases/lease.ts';
import type { Identity } from './identity.ts';

const SALT_BYTES = 16;
const KEY_FILE_BYTES_MAX = 1_024;
/** The bytes in front of an X25519 private key in PKCS #8 (RFC 8410). */
const PKCS8_PREFIX = Buffer.from('302e020100300506032b656e04220420', 'hex');

export class WireguardKeys {
  readonly #identity: Identity;
  readonly #flannelKey: string | null;
  /** Cache of the last key pair, because every change of the data plane asks for it again. */
  #last: { readonly publicKey: string; readonly privateKey: string } | null = null;

  /** `flannelKey` is the private key that flannel used on this host; null if there is none. */
  constructor(identity: Identity, flannelKey: string | null) {
    this.#identity = identity;
    this.#flannelKey = flannelKey;
  }

  /** Creates a new WireGuard key, and returns what goes into the lease: the public key and the salt. */
  create(): WireguardData {
    const salt = randomBytes(SALT_BYTES).toString('hex');
    return { publicKey: publicKeyOf(this.#derive(salt)), salt };
  }

  /** The private key that belongs to a public key from a lease; null if that key is not this host's. */
  privateKey({ publicKey, salt }: WireguardData): string | null {
    if (this.#last?.publicKey === publicKey) return this.#last.privateKey;
    const privateKey = salt === null ? this.#flannelKey : this.#derive(salt);
    if (privateKey === null || publicKeyOf(privateKey) !== publicKey) return null;
    this.#last = { publicKey, privateKey };
    return privateKey;
  }

  #derive(salt: string): string {
    const { d: seed } = this.#identity.privateKey.export({ format: 'jwk' });
    if (seed === undefined) throw new TypeError('the identity has no private key');
    const secret = Buffer.from(seed, 'base64url');
    const key = hkdfSync(
      'sha256',
      secret,
      Buffer.from(salt, 'hex'),
      'tsflannel wireguard',
      WIREGUARD_KEY_BYTES,
    );
    return Buffer.from(key).toString('base64');
  }
}

/** The WireGuard public key for a private key, as `wg pubkey` computes it. */
export function publicKeyOf(privateKey: string): string {
  const key = Buffer.concat([PKCS8_PREFIX, Buffer.from(privateKey, 'base64')]);
  const spki = createPublicKey(createPrivateKey({ key, format: 'der', type: 'pkcs8' })).export({
    format: 'der',
    type: 'spki',
  });
  return spki.subarray(-WIREGUARD_KEY_BYTES).toString('base64');
}

/** Reads a file as `wg genkey` writes it; null if the file is missing or holds no key. */
export async function readKeyFile(path: string): Promise<string | null> {
  const bytes = await readFileBounded(path, KEY_FILE_BYTES_MAX);
  const key = new TextDecoder().decode(bytes).trim();
  return isWireguardKey(key) ? key : null;
}
