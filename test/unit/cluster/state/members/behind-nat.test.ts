/** An address behind NAT is not an identity: it takes nothing from other hosts, and gives no rights. */

import { describe, expect, it } from 'vitest';
import { addressError } from '../../../../../src/cluster/admission/join-address.ts';
import type { RequestOf } from '../../../../../src/cluster/rpc/rpc.ts';
import { claimsOf } from '../../../../../src/cluster/state/members/address-claims.ts';
import { matchMember } from '../../../../../src/cluster/state/members/member-match.ts';
import { view } from '../../../../../src/cluster/state/state.ts';
import { type Ip, toIp } from '../../../../../src/lib/net/ip.ts';
import {
  acquireCommand,
  attributes,
  cluster,
  joinCommand,
  member,
  node,
  profile,
} from '../../../../support/samples/cluster-state.ts';
import { catalogOf } from '../../../../support/samples/shop.ts';

const ROUTER = toIp('198.51.100.7');
const [LOCAL, OTHER_LOCAL] = [toIp('192.168.1.50'), toIp('192.168.1.51')];

/** Host n joins from behind NAT and gets a lease. Neither command may claim an address. */
function addBehindNat(log: ReturnType<typeof cluster>, n: number, address: Ip, localAddress: Ip) {
  const join = joinCommand(n, { address, localAddress, behindNat: true });
  expect(claimsOf(log.state, join)).toEqual([]);
  const { member } = log.expect('joined', join);
  const own = { ...attributes(n), publicIp: address, interfaceIp: localAddress, behindNat: true as const };
  const acquire = acquireCommand(n, { attributes: own });
  expect(claimsOf(log.state, acquire)).toEqual([]);
  return { member, lease: log.expect('acquired', acquire).lease };
}

it('a host with forwarded ports shares its address with hosts behind NAT, whichever came first', () => {
  const log = cluster(1);
  const { address } = profile(3);
  addBehindNat(log, 2, address, LOCAL);
  expect(claimsOf(log.state, joinCommand(3))).toEqual([]);
  log.expect('joined', joinCommand(3));
  log.expect('acquired', acquireCommand(3));
  addBehindNat(log, 4, address, OTHER_LOCAL);
  expect(matchMember([...log.state.members.values()], address)).toMatchObject({
    refusal: { code: 'ambiguous-member' },
  });
});

it('an address in --peers does not make a host behind NAT a voter', () => {
  expect(addBehindNat(cluster(1, { peers: [ROUTER] }), 2, ROUTER, LOCAL).member.wantsVoter).toBeNull();
});

it("a removed host's subnet goes to its reinstallation, not to its neighbour", () => {
  const log = cluster(1);
  const { subnet } = addBehindNat(log, 2, ROUTER, LOCAL).lease;
  log.expect('member-removed', { kind: 'member-remove', nodeId: node(2), keepsLease: true });
  expect(addBehindNat(log, 3, ROUTER, OTHER_LOCAL).lease.subnet).not.toBe(subnet);
  expect(addBehindNat(log, 4, ROUTER, LOCAL).lease.subnet).toBe(subnet);
});

it('the name of a host behind NAT does not lead to its router', () => {
  const log = cluster(1);
  const { subnet } = addBehindNat(log, 2, ROUTER, LOCAL).lease;
  expect(catalogOf(log.state, null).hosts[1]?.addresses).toEqual([subnet?.replace('/24', '')]);
});

it("the firewall does not count a router's address as a member's", () => {
  const log = cluster(1);
  log.expect('acquired', acquireCommand(1));
  addBehindNat(log, 2, ROUTER, LOCAL);
  expect(view(log.state, node(1)).memberIps).toEqual([profile(1).address]);
});

describe('the address of a joining host', () => {
  const [cloud, outer] = [toIp('10.0.0.5'), toIp('203.0.113.10')];
  const request = (change: Partial<RequestOf<'join'>>) => ({ ...profile(9), ...change }) as RequestOf<'join'>;
  const { state } = cluster(1, { peers: [toIp('203.0.113.99')] });

  it('behind NAT must be the one that it connects from', () => {
    const join = request({ address: ROUTER, localAddress: LOCAL, behindNat: true });
    expect(addressError(state, [member(1)], join, ROUTER)).toBeNull();
    expect(addressError(state, [member(1)], join, '198.51.100.8')?.code).toBe('other-address');
  });

  it("may be unverified inside a voter's site, unless it is another member's or in --peers", () => {
    const voters = [member(1, { localAddress: cloud })];
    const localAddress = toIp('10.0.0.6');
    const code = (address: Ip, reachedAt: Ip = cloud) =>
      addressError(state, voters, request({ address, localAddress, reachedAt }), localAddress)?.code;
    expect(code(outer)).toBeUndefined();
    for (const refused of [
      code(profile(1).address),
      code(toIp('203.0.113.99')),
      code(outer, profile(1).address),
    ])
      expect(refused).toBe('other-address');
  });

  it('is refused with advice if it could not find several voters on private addresses again', () => {
    const join = request({ address: ROUTER, localAddress: LOCAL, behindNat: true, reachedAt: outer });
    const first = member(1, { address: cloud });
    expect(addressError(state, [first], join, ROUTER)).toBeNull();
    const voters = [first, member(2, { address: toIp('10.0.0.6') })];
    expect(addressError(state, voters, join, ROUTER)?.fix).toContain('--iface 10.0.0.5 --public-ip');
  });
});
