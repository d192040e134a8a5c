/** The public address that a host announces, for what its observers see. */
import { expect, it } from 'vitest';
import {
  type Evidence,
  natAddress,
  type ObservedAddress,
} from '../../../../src/cluster/peers/public-address.ts';
import type { Location } from '../../../../src/cluster/state/members/member.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

const [LOCAL, ROUTER, NEW_ROUTER, PUBLIC] = ['192.168.1.50', '192.0.2.10', '192.0.2.77', '198.51.100.5'];
const plain = (address: string): Location => ({ address: toIp(address), port: 6473 });
const translated = (address: string, local: string): Location => ({
  ...plain(address),
  localAddress: toIp(local),
  behindNat: true,
});
const AT_HOME = translated(ROUTER, LOCAL);
const remote = (seenAt: string): ObservedAddress => ({
  observer: plain('203.0.113.10'),
  address: toIp(seenAt),
  isTranslated: seenAt !== PUBLIC,
});
const neighbour = (observer: Location = translated(ROUTER, '192.168.1.51')): ObservedAddress => ({
  observer,
  address: toIp(LOCAL),
  isTranslated: false,
});
const FALSE = '192.0.2.2';
const TWO_AGAINST_ONE = [remote(FALSE), remote(ROUTER), remote(ROUTER)];
const UNENCRYPTED = { isEncrypted: false };

it.each<[string, Location, readonly ObservedAddress[], string | null, Partial<Evidence>?]>([
  ['a new router address is followed', AT_HOME, [remote(NEW_ROUTER), neighbour()], NEW_ROUTER],
  ['the address stays without observers', AT_HOME, [], ROUTER],
  ['the address stays while only a neighbour is connected', AT_HOME, [neighbour()], ROUTER],
  ['a neighbour that knows of no NAT changes nothing', AT_HOME, [neighbour(plain('192.168.1.51'))], ROUTER],
  ['hairpin NAT changes nothing', AT_HOME, [remote('192.168.1.1')], ROUTER],
  ['of two uplinks the recorded one stays', AT_HOME, [remote('192.0.2.1'), remote(ROUTER)], ROUTER],
  ['one observer cannot keep a false address', translated(FALSE, LOCAL), TWO_AGAINST_ONE, ROUTER],
  ['one observer cannot introduce a false address', plain(LOCAL), TWO_AGAINST_ONE, ROUTER],
  ['a remote voter reveals NAT', plain(LOCAL), [neighbour(), remote(ROUTER)], ROUTER],
  ['NAT inside a private network counts', plain(LOCAL), [remote('10.0.0.9')], '10.0.0.9'],
  ['a proxy before one voter does not count', plain(LOCAL), [neighbour(), remote('172.17.0.1')], null],
  ['a laptop moves behind NAT', plain(PUBLIC), [remote(ROUTER)], ROUTER, UNENCRYPTED],
  ['a laptop moves to a public address', AT_HOME, [remote(PUBLIC)], null, { local: toIp(PUBLIC) }],
  [
    'a new address within the home keeps the public one',
    translated(ROUTER, '192.168.1.9'),
    [neighbour()],
    ROUTER,
  ],
  [
    'VXLAN keeps the address that a neighbour uses',
    plain(LOCAL),
    [neighbour(), remote(ROUTER)],
    null,
    UNENCRYPTED,
  ],
  [
    'VXLAN keeps the address that a disconnected neighbour uses',
    plain(LOCAL),
    [remote(ROUTER)],
    null,
    { ...UNENCRYPTED, isNeededLocally: true },
  ],
])('%s', (_, recorded, observedAddresses, expected, change = {}) => {
  const evidence = { recorded, local: toIp(LOCAL), isEncrypted: true, isNeededLocally: false, ...change };
  expect(natAddress({ ...evidence, observedAddresses })).toBe(expected);
  // Announcing the result must not change it again, whatever the order of the observers.
  const next = expected === null ? plain(evidence.local) : translated(expected, evidence.local);
  expect(natAddress({ ...evidence, recorded: next, observedAddresses: observedAddresses.toReversed() })).toBe(
    expected,
  );
});
