/**
 * Authenticates endpoint probes with the hosts' WireGuard keys, so that they need neither a handshake nor the cluster.
 * Two hosts get a shared secret from X25519. HKDF mixes the pre-shared key in, and derives one key for each direction.
 */
import {
  createPrivateKey,
  createPublicKey,
  diffieHellman,
  hash,
  hkdfSync,
  type KeyObject,
} from 'node:crypto';
import { decodeProbe, encodeProbe, KEY_ID_BYTES, keyIdOf, type ProbeMessage } from './probe-codec.ts';
import { ReplayFilter } from './replay-filter.ts';

const LABEL = 'tsflannel endpoint probe 1';
const SECRET_BYTES = 32;

export interface OwnKeys {
  readonly publicKey: string;
  readonly privateKey: string;
  readonly presharedKey: string | null;
}

interface PeerKeys {
  readonly publicKey: string;
  readonly sendingId: string;
  readonly receivingId: string;
  readonly replays: ReplayFilter;
  /**
   * The secrets for both directions; null if the peer's key is unusable. They are derived on first use,
   * because most pairs of hosts never exchange a probe.
   */
  secrets?: { readonly sending: Buffer; readonly receiving: Buffer } | null;
}

export class ProbeKeys {
  readonly own: OwnKeys;
  readonly #privateKey: KeyObject;
  #byPublicKey: ReadonlyMap<string, PeerKeys> = new Map();
  #byId: ReadonlyMap<string, PeerKeys> = new Map();

  constructor(own: OwnKeys) {
    this.own = own;
    const key = { ...jwkOf(own.publicKey), d: base64url(own.privateKey) };
    this.#privateKey = createPrivateKey({ key, format: 'jwk' });
  }

  setPeers(publicKeys: readonly string[]): void {
    const peers = publicKeys.map(
      (publicKey): PeerKeys =>
        this.#byPublicKey.get(publicKey) ?? {
          publicKey,
          sendingId: keyId(this.own.publicKey, publicKey),
          receivingId: keyId(publicKey, this.own.publicKey),
          replays: new ReplayFilter(),
        },
    );
    this.#byPublicKey = new Map(peers.map((peer) => [peer.publicKey, peer]));
    this.#byId = new Map(peers.map((peer) => [peer.receivingId, peer]));
  }

  /** The packet for a message to a peer; null if there is no key for that peer. */
  seal(publicKey: string, message: ProbeMessage): Buffer | null {
    const peer = this.#byPublicKey.get(publicKey);
    const secrets = peer && this.#secretsOf(peer);
    return secrets ? encodeProbe(message, { id: peer.sendingId, secret: secrets.sending }) : null;
  }

  /** The message in a packet, and its sender. Null if it is not from a peer, or is a probe that has arrived before. */
  open(packet: Buffer, nowMs: number): { readonly publicKey: string; readonly message: ProbeMessage } | null {
    const peer = this.#byId.get(keyIdOf(packet) ?? '');
    const secrets = peer && this.#secretsOf(peer);
    const message = secrets && decodeProbe(packet, secrets.receiving);
    if (!message || (message.type === 'probe' && !peer.replays.accept(message.id, nowMs))) return null;
    return { publicKey: peer.publicKey, message };
  }

  #secretsOf(peer: PeerKeys): NonNullable<PeerKeys['secrets']> | null {
    if (peer.secrets !== undefined) return peer.secrets;
    const shared = this.#sharedSecret(peer.publicKey);
    const { publicKey, presharedKey } = this.own;
    const derive = (secret: Buffer, from: string, to: string): Buffer =>
      Buffer.from(hkdfSync('sha256', secret, presharedKey ?? '', direction(from, to), SECRET_BYTES));
    peer.secrets = shared && {
      sending: derive(shared, publicKey, peer.publicKey),
      receiving: derive(shared, peer.publicKey, publicKey),
    };
    return peer.secrets;
  }

  #sharedSecret(peerKey: string): Buffer | null {
    try {
      const publicKey = createPublicKey({ key: jwkOf(peerKey), format: 'jwk' });
      return diffieHellman({ privateKey: this.#privateKey, publicKey });
    } catch {
      // OpenSSL rejects a point of small order, as WireGuard does.
      return null;
    }
  }
}

function direction(from: string, to: string): string {
  return `${LABEL} ${from} ${to}`;
}

function keyId(from: string, to: string): string {
  return hash('sha256', direction(from, to), 'buffer').toString('hex', 0, KEY_ID_BYTES);
}

function jwkOf(publicKey: string): { kty: string; crv: string; x: string } {
  return { kty: 'OKP', crv: 'X25519', x: base64url(publicKey) };
}

function base64url(key: string): string {
  return Buffer.from(key, 'base64').toString('base64url');
}
