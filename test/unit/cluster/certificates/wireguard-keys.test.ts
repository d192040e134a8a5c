import { createPrivateKey } from 'node:crypto';
import { expect, test } from 'vitest';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { publicKeyOf, WireguardKeys } from '../../../../src/cluster/certificates/wireguard-keys.ts';
import { checkedBytes } from '../../../../src/cluster/leader/leader.ts';
import { acquireCommand, attributes, cluster } from '../../../support/samples/cluster-state.ts';

const identity = createIdentity();
const keys = new WireguardKeys(identity, null);

test('a host derives the same WireGuard key after a restart, and no other host can derive it', () => {
  const key = keys.create();
  expect(publicKeyOf(new WireguardKeys(identity, null).privateKey(key) ?? '')).toBe(key.publicKey);
  expect(new WireguardKeys(createIdentity(), null).privateKey(key)).toBeNull();
  expect(keys.create().publicKey).not.toBe(key.publicKey);
});

test('WireGuard key derivation is stable, because leases store the derived keys', () => {
  const der = Buffer.from(`302e020100300506032b657004220420${'01'.repeat(32)}`, 'hex');
  const privateKey = createPrivateKey({ key: der, format: 'der', type: 'pkcs8' });
  // Computed with Python's hmac module and with openssl.
  const key = { publicKey: '25Eqz1MWlURqAWO1zXJC5xWhVpSRxsrtllirw19ur00=', salt: '02'.repeat(16) };
  expect(new WireguardKeys({ ...identity, privateKey }, null).privateKey(key)).toBe(
    'QEopdPlt4rVyma69Hvj86VdN8k/Rb11hDaq5Yb4AL28=',
  );
});

test("flannel's WireGuard key is adopted only if the local key file matches it", () => {
  const privateKey = Buffer.alloc(32, 3).toString('base64');
  const key = { publicKey: publicKeyOf(privateKey), salt: null };
  const found = [privateKey, Buffer.alloc(32, 4).toString('base64'), null].map((file) =>
    new WireguardKeys(identity, file).privateKey(key),
  );
  expect(found).toEqual([privateKey, null, null]);
});

test('a WireGuard key is stored in the lease, refused to a second host, and withheld from older versions', () => {
  const wireguard = keys.create();
  const acquire = (n: number) => acquireCommand(n, { attributes: { ...attributes(n), wireguard } });
  expect(() => checkedBytes(acquire(1), cluster(1).state)).toThrow(
    expect.objectContaining({ refusal: expect.objectContaining({ code: 'feature-level' }) }),
  );
  const replica = cluster(2, { featureLevel: 6 });
  replica.expect('acquired', acquire(1));
  expect(replica.fromSnapshot().refused(acquire(2))).toBe('wireguard-key-taken');
});
