/** The configuration and the leases of an encrypted cluster whose hosts may be behind NAT. */
import { generateKeyPairSync } from 'node:crypto';
import type { Lease } from '../../../src/cluster/state/leases/lease.ts';
import type { WireguardConfig } from '../../../src/config/encryption.ts';
import type { NetworkConfig } from '../../../src/config/network-config.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { lease, networkConfig } from './leases.ts';

export const PORT = 51_820;
export const WIREGUARD: WireguardConfig = {
  ListenPort: PORT,
  Mode: 'ipv4',
  MTU: 0,
  PersistentKeepaliveInterval: 0,
};
export const ENCRYPTED: NetworkConfig = networkConfig({ Type: 'wireguard' });

export interface SiteHost {
  readonly number: number;
  readonly publicIp: string;
  /** The host is behind NAT if this differs from its public address. */
  readonly localIp?: string;
  readonly noRelay?: boolean;
  readonly publicKey?: string;
}

export function siteLease({
  number,
  publicIp,
  localIp = publicIp,
  noRelay,
  publicKey = `host-${number}`,
}: SiteHost): Lease {
  const plain = lease({ number, address: publicIp }, ENCRYPTED.Backend);
  const attributes = {
    ...plain.attributes,
    interfaceIp: toIp(localIp),
    wireguard: { publicKey, salt: null },
    ...(localIp !== publicIp && { behindNat: true as const }),
    ...(noRelay === true && { noRelay: true as const }),
  };
  return { ...plain, attributes };
}

/** A new WireGuard key pair. */
export function keyPair(): { readonly publicKey: string; readonly privateKey: string } {
  const { x = '', d = '' } = generateKeyPairSync('x25519').privateKey.export({ format: 'jwk' });
  const base64 = (key: string): string => Buffer.from(key, 'base64url').toString('base64');
  return { publicKey: base64(x), privateKey: base64(d) };
}
