/** Who can make an endpoint probe that a host accepts. */
import { expect, test } from 'vitest';
import type { ProbeMessage } from '../../../../src/dataplane/endpoints/probe-codec.ts';
import { ProbeKeys } from '../../../../src/dataplane/endpoints/probe-keys.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { keyPair } from '../../../support/samples/sites.ts';

const [a, b, c] = [keyPair(), keyPair(), keyPair()];
const probe = (id: number): ProbeMessage => ({
  type: 'probe',
  id,
  endpoint: { ip: toIp('2001:db8::1'), port: 7 },
});

function keysOf(own: typeof a, presharedKey: string | null = null): ProbeKeys {
  const keys = new ProbeKeys({ ...own, presharedKey });
  keys.setPeers([a, b, c].filter((other) => other !== own).map(({ publicKey }) => publicKey));
  return keys;
}

const fromAToB = (id: number): Buffer => keysOf(a).seal(b.publicKey, probe(id)) ?? Buffer.alloc(0);

test('only the host that a probe is for accepts it, and only with the same pre-shared key', () => {
  const packet = fromAToB(1);
  expect(keysOf(b).open(packet, 0)).toEqual({ publicKey: a.publicKey, message: probe(1) });
  expect([keysOf(a), keysOf(c), keysOf(b, c.privateKey)].map((keys) => keys.open(packet, 0))).toEqual([
    null,
    null,
    null,
  ]);
});

test('a probe with any byte changed is rejected', () => {
  const [keys, packet] = [keysOf(b), fromAToB(1)];
  const damaged = [...packet.keys()].map((at) =>
    Buffer.from(packet.map((byte, place) => byte ^ Number(place === at))),
  );
  expect(damaged.filter((each) => keys.open(each, 0) !== null)).toEqual([]);
});

test('a replayed probe is rejected, and one that was overtaken is not', () => {
  const keys = keysOf(b);
  const accepts = (id: number): boolean => keys.open(fromAToB(id), 0) !== null;
  expect([2, 1, 2, 1].map(accepts)).toEqual([true, true, false, false]);
  for (let id = 3; id < 50; id++) accepts(id);
  expect(accepts(1)).toBe(false);
});

test('a peer whose clock was set back is accepted again after a minute', () => {
  const keys = keysOf(b);
  for (let id = 100; id < 150; id++) keys.open(fromAToB(id), 0);
  expect([59_000, 61_000].map((nowMs) => keys.open(fromAToB(1), nowMs) !== null)).toEqual([false, true]);
});

test('a peer whose public key is a point of small order gets no probes', () => {
  const small = Buffer.concat([Buffer.of(1)], 32).toString('base64');
  const keys = keysOf(a);
  keys.setPeers([small]);
  expect(keys.seal(small, probe(1))).toBe(null);
});
