/**
 * Computes the changes that bring key, port and peers of the WireGuard device to the desired ones. A peer that is right is
 * left alone, so that its session goes on. Pure.
 */
import { createHash } from 'node:crypto';
import type { WireguardDevice, WireguardPeer } from './desired-state.ts';
import type { ActualWireguard, ActualWireguardPeer, WireguardOp } from './kernel.ts';

/**
 * The operations that update the WireGuard device. `actual` is undefined for a device that is about to be made. A peer's
 * new key gets its subnets before the old key goes.
 */
export function wireguardDelta(
  { keyPair, port, peers }: WireguardDevice,
  actual: ActualWireguard | undefined,
): readonly WireguardOp[] {
  const ops: WireguardOp[] = [];
  if (port !== actual?.port || (keyPair !== null && keyPair.publicKey !== actual.publicKey))
    ops.push({ kind: 'wireguard-set', keyPair, port });
  const unmatched = new Map(actual?.peers.map((peer) => [peer.publicKey, peer]));
  for (const peer of peers) {
    const found = unmatched.get(peer.publicKey);
    unmatched.delete(peer.publicKey);
    const replaceAllowedIps = found?.allowedIps.some((subnet) => !peer.allowedIps.includes(subnet)) ?? false;
    // A NAT may give a peer another port, which WireGuard learns from the keepalives.
    const isPortRight =
      found?.endpoint?.port === port || (peer.keepaliveSeconds > 0 && actual?.port === port);
    if (found === undefined || replaceAllowedIps || !isPortRight || !hasSettings(found, peer))
      ops.push({ kind: 'wireguard-peer-set', peer, replaceAllowedIps });
  }
  for (const publicKey of unmatched.keys()) ops.push({ kind: 'wireguard-peer-delete', publicKey });
  return ops;
}

function hasSettings(found: ActualWireguardPeer, wanted: WireguardPeer): boolean {
  return (
    found.endpoint?.ip === wanted.endpoint.ip &&
    found.keepaliveSeconds === wanted.keepaliveSeconds &&
    found.presharedKeyDigest === keyDigest(wanted.presharedKey) &&
    wanted.allowedIps.every((subnet) => found.allowedIps.includes(subnet))
  );
}

/** A digest that stands for a secret key where keys are only compared. */
export function keyDigest(key: string | null): string | null {
  return key && createHash('sha256').update(key).digest('hex');
}
