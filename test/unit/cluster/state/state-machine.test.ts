import { describe, expect, it } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { commandVersion } from '../../../../src/cluster/state/command.ts';
import type { NamesDifference } from '../../../../src/cluster/state/containers/names.ts';
import { type Lease, leaseKey, toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { secretMatches } from '../../../../src/cluster/state/members/token.ts';
import { encodeState, isRetired, memberByReplica, view } from '../../../../src/cluster/state/state.ts';
import { cidrBase, toCidr } from '../../../../src/lib/net/cidr.ts';
import { ipAdd, toIp } from '../../../../src/lib/net/ip.ts';
import {
  acquireCommand,
  attributes,
  bootstrapCommand,
  bytesOf,
  cluster,
  configOf,
  DAY_MS,
  dualAttributes,
  grant,
  HOUR_MS,
  joinCommand,
  node,
  profile,
  Replica,
} from '../../../support/samples/cluster-state.ts';

const at = toClusterTime;

function leases(replica: Replica): readonly Lease[] {
  return [...replica.state.leases.values()];
}

describe('bootstrap', () => {
  it('makes the first host replica 1', () => {
    const replica = new Replica();
    const result = replica.expect('joined', bootstrapCommand({ time: at(5), peers: [toIp('192.0.2.2')] }));
    expect(result).toMatchObject({
      clusterId: 'c1',
      epoch: 1,
      member: { ...profile(1), replicaId: 1, joinedAt: 5 },
    });
    expect(replica.state).toMatchObject({
      nextReplicaId: 2,
      configRevision: 1,
      index: 1,
      time: 5,
      featureLevel: 5,
    });
    expect(replica.state.tokens.get('t1')).toMatchObject({ uses: 0, expiresAt: 5 + DAY_MS, revoked: false });
  });
  it('is idempotent, and a different bootstrap is a conflict', () => {
    const replica = cluster(1);
    expect(replica.expect('joined', bootstrapCommand()).member.replicaId).toBe(1);
    expect(replica.refused(bootstrapCommand({ clusterId: 'c2' }))).toBe('already-initialised');
    expect(replica.refused(bootstrapCommand({ member: profile(2) }))).toBe('already-initialised');
  });
  it("rejects a node id that does not match the host's key", () => {
    const replica = new Replica();
    expect(replica.refused(bootstrapCommand({ member: { ...profile(1), nodeId: node(2) } }))).toBe(
      'wrong-identity',
    );
    expect(replica.machine.state).toBeNull();
  });
  it('must be the first command', () => {
    expect(new Replica().refused(joinCommand(2))).toBe('not-initialised');
  });
});

describe('join', () => {
  it('assigns a replica id and counts one use of the token', () => {
    const replica = cluster(1);
    expect(replica.expect('joined', joinCommand(2, { time: at(7) })).member).toEqual({
      ...profile(2),
      replicaId: 2,
      joinedAt: 7,
    });
    expect(replica.state.tokens.get('t1')?.uses).toBe(1);
    expect(memberByReplica(replica.state, toReplicaId(2))?.name).toBe('host-2');
  });
  it('is idempotent, and a retry does not use the token again', () => {
    const replica = cluster(2);
    const before = replica.state;
    expect(replica.expect('joined', joinCommand(2)).member.replicaId).toBe(2);
    expect({ ...replica.state, index: 0 }).toEqual({ ...before, index: 0 });
  });
  it('with a new request id creates a new replica and retires the old one', () => {
    const replica = cluster(2);
    const again = joinCommand(2, { requestId: 'join-again', address: toIp('192.0.2.99') });
    expect(replica.expect('joined', again).member).toMatchObject({ replicaId: 3, address: '192.0.2.99' });
    expect(replica.state.members.size).toBe(2);
    expect([1, 2, 3, 4].filter((id) => isRetired(replica.state, toReplicaId(id)))).toEqual([2]);
    expect(replica.refused(joinCommand(2)), 'the first request comes late').toBe('request-superseded');
  });
  it('rejects invalid tokens', () => {
    const replica = cluster(1);
    replica.expect('token-created', { kind: 'token-create', token: grant('once', { usesMax: 1 }) });
    replica.expect('token-created', { kind: 'token-create', token: grant('short', { ttlMs: 1_000 }) });
    replica.expect('token-created', { kind: 'token-create', token: grant('bad') });
    replica.expect('token-revoked', { kind: 'token-revoke', tokenId: 'bad' });
    replica.expect('joined', joinCommand(2, { tokenId: 'once' }));
    expect(replica.refused(joinCommand(3, { tokenId: 'once' }))).toBe('token-used-up');
    expect(replica.refused(joinCommand(3, { tokenId: 'bad' }))).toBe('token-revoked');
    expect(replica.refused(joinCommand(3, { tokenId: 'none' }))).toBe('token-unknown');
    expect(
      replica.expect('joined', joinCommand(3, { tokenId: 'short', time: at(999) })).member.replicaId,
    ).toBe(3);
    expect(replica.refused(joinCommand(4, { tokenId: 'short', time: at(1_000) }))).toBe('token-expired');
    expect(replica.expect('refused', joinCommand(5, { tokenId: 'none' })).refusal.exitCode).toBe(6);
  });
  it('keeps an expired token expired, even with an earlier timestamp', () => {
    const replica = cluster(1);
    expect(replica.refused(joinCommand(2, { time: at(DAY_MS) }))).toBe('token-expired');
    expect(replica.refused(joinCommand(2, { time: at(1) }))).toBe('token-expired');
    expect(replica.state.time).toBe(DAY_MS);
  });
  it("rejects another member's name or address, and a mismatched node id", () => {
    const replica = cluster(2);
    expect(replica.refused(joinCommand(3, { name: 'host-2' }))).toBe('name-taken');
    expect(replica.refused(joinCommand(3, { address: toIp('192.0.2.2') }))).toBe('address-taken');
    expect(replica.expect('refused', joinCommand(3, { name: 'host-2' })).refusal.exitCode).toBe(7);
    const thief = joinCommand(3, { nodeId: node(2) });
    expect(replica.expect('refused', thief).refusal).toMatchObject({ code: 'wrong-identity', exitCode: 6 });
    expect(replica.state.nextReplicaId).toBe(3);
  });
  it('limits the role to that of the token', () => {
    const replica = cluster(1);
    replica.expect('token-created', { kind: 'token-create', token: grant('v', { role: 'voter' }) });
    const roleOf = (n: number, tokenId: string, wantsVoter: boolean) =>
      replica.expect('joined', joinCommand(n, { tokenId, wantsVoter })).member.wantsVoter;
    expect([roleOf(2, 't1', true), roleOf(3, 't1', false), roleOf(4, 'v', true)]).toEqual([
      null,
      false,
      true,
    ]);
  });
});

describe('member and token commands', () => {
  it('update a name and address, unless another member has them', () => {
    const replica = cluster(2);
    const update = { kind: 'member-update', nodeId: node(2), name: 'b', port: 7 } as const;
    expect(replica.expect('member-updated', { ...update, address: toIp('192.0.2.9') }).member).toMatchObject({
      name: 'b',
      address: '192.0.2.9',
      port: 7,
      replicaId: 2,
    });
    expect(replica.refused({ ...update, address: toIp('192.0.2.1') })).toBe('address-taken');
    expect(replica.refused({ ...update, nodeId: node(9), address: toIp('192.0.2.9') })).toBe('not-a-member');
  });
  it('remove a member with its lease, but never the last member', () => {
    const replica = cluster(2);
    const { lease } = replica.expect('acquired', acquireCommand(2));
    const remove = (n: number) =>
      ({ kind: 'member-remove', time: at(9), nodeId: node(n), keepsLease: false }) as const;
    expect(replica.expect('member-removed', remove(2))).toMatchObject({ released: [leaseKey(lease)] });
    expect(replica.state.leases.size).toBe(0);
    expect(replica.state.released.get(leaseKey(lease))).toBe(9);
    expect(isRetired(replica.state, toReplicaId(2))).toBe(true);
    expect(replica.refused(remove(2))).toBe('not-a-member');
    expect(replica.refused(remove(1))).toBe('last-member');
    expect(replica.refused(acquireCommand(2, { requestId: 'acquire-later' }))).toBe('not-a-member');
  });
  it("can keep a removed member's lease, marked as absent", () => {
    const replica = cluster(2);
    const { lease } = replica.expect('acquired', acquireCommand(2, { time: at(5) }));
    const removal = { kind: 'member-remove', time: at(9), nodeId: node(2), keepsLease: true } as const;
    expect(replica.expect('member-removed', removal)).toMatchObject({ released: [] });
    expect(replica.state.leases.get(leaseKey(lease))).toEqual({ ...lease, state: 'absent' });
    const renewal = { kind: 'renew', time: at(10), nodeId: node(2), subnet: leaseKey(lease) } as const;
    expect(replica.refused(renewal)).toBe('not-a-member');
  });
  it('return a retained lease to its host on rejoin, and give it to others only as a last resort', () => {
    const replica = cluster(2);
    const { lease } = replica.expect('acquired', acquireCommand(2));
    replica.apply({ kind: 'member-remove', time: at(9), nodeId: node(2), keepsLease: true });
    replica.expect('joined', joinCommand(3, { requestId: 'join-3-again' }));
    const other = replica.expect('acquired', acquireCommand(3, { previous: [leaseKey(lease)] }));
    expect(other.lease.subnet).not.toBe(leaseKey(lease));
    replica.expect('joined', joinCommand(2, { requestId: 'join-2-again' }));
    const again = replica.expect('acquired', acquireCommand(2, { requestId: 'acquire-2-again' }));
    expect(again.lease).toMatchObject({ subnet: leaseKey(lease), state: 'active' });
  });
  it('release a retained lease when another host moves to its address', () => {
    const replica = cluster(3);
    const { lease } = replica.expect('acquired', acquireCommand(2));
    replica.expect('acquired', acquireCommand(3));
    replica.apply({ kind: 'member-remove', time: at(9), nodeId: node(2), keepsLease: true });
    const moved = { nodeId: node(3), attributes: attributes(2) };
    replica.expect('attributes-updated', { kind: 'update-attributes', time: at(10), ...moved });
    expect(replica.state.leases.has(leaseKey(lease))).toBe(false);
    expect(replica.state.released.has(leaseKey(lease))).toBe(true);
  });
  it('make rejoin idempotent, and reject a stale replica id', () => {
    const replica = cluster(2);
    const { lease } = replica.expect('acquired', acquireCommand(2));
    const back = (retired: number, requestId: string) =>
      ({ kind: 'rejoin', time: at(7), requestId, nodeId: node(2), retired: toReplicaId(retired) }) as const;
    const before = replica.state.members.get(node(2));
    const { member } = replica.expect('joined', back(2, 'rejoin-once'));
    expect(member).toEqual({ ...before, replicaId: 3, joinedAt: 7 });
    expect(replica.state.leases.get(leaseKey(lease))).toEqual(lease);
    expect(isRetired(replica.state, toReplicaId(2))).toBe(true);
    expect(replica.expect('joined', back(2, 'rejoin-once')).member, 'the answer was lost').toEqual(member);
    expect(replica.refused(back(2, 'rejoin-copy')), 'a copy of the old directory').toBe('replaced-since');
    expect(replica.expect('joined', back(3, 'rejoin-twice')).member.replicaId).toBe(4);
    expect(replica.refused(back(2, 'rejoin-once')), 'too late').toBe('replaced-since');
    expect(replica.refused({ ...back(2, 'rejoin-once'), nodeId: node(9) })).toBe('not-a-member');
    const reused = back(4, 'rejoin-once');
    expect(replica.expect('joined', reused)).toEqual(replica.expect('joined', reused));
  });
  it('record which members should be voters', () => {
    const replica = cluster(2);
    const role = (wantsVoter: boolean) =>
      ({ kind: 'member-role', time: at(3), nodeId: node(2), wantsVoter }) as const;
    expect(replica.expect('member-updated', role(true)).member.wantsVoter).toBe(true);
    expect(replica.expect('member-updated', role(false)).member.wantsVoter).toBe(false);
    expect(replica.refused({ ...role(true), nodeId: node(9) })).toBe('not-a-member');
  });
  it('do not affect a snapshot that is being serialized in pieces', () => {
    const replica = cluster(200);
    const { machine, state } = replica;
    const pieces = machine.snapshot()[Symbol.iterator]();
    const first: Uint8Array = pieces.next().value;
    replica.expect('acquired', acquireCommand(2));
    const rest = [...{ [Symbol.iterator]: () => pieces }];
    expect(rest.length).toBeGreaterThan(2);
    for (const piece of [first, ...rest]) expect(piece.length).toBeLessThan(20_000);
    expect(Buffer.concat([first, ...rest])).toEqual(Buffer.from(encodeState(state)));
  });
  it('create a token idempotently', () => {
    const replica = cluster(1);
    const create = { kind: 'token-create', time: at(3), token: grant('x', { ttlMs: 10 }) } as const;
    const { token } = replica.expect('token-created', create);
    expect(token).toMatchObject({ createdAt: 3, expiresAt: 13, uses: 0 });
    expect(secretMatches(token, 'secret of x')).toBe(true);
    expect(secretMatches(token, 'guess')).toBe(false);
    expect(replica.expect('token-created', { ...create, time: at(5) }).token).toEqual(token);
    const other = { ...create, token: grant('x', { secretHash: '0'.repeat(64) }) };
    expect(replica.refused(other)).toBe('token-exists');
    expect(replica.refused({ kind: 'token-revoke', time: at(3), tokenId: 'y' })).toBe('no-such-token');
  });
  it('keep a limited number of tokens, dropping unusable ones first', () => {
    const replica = cluster(1);
    for (let i = 1; i < 256; i++)
      replica.expect('token-created', { kind: 'token-create', token: grant(`k${i}`, { ttlMs: HOUR_MS }) });
    const create = (time: number) =>
      ({ kind: 'token-create', time: at(time), token: grant('more') }) as const;
    expect(replica.refused(create(0))).toBe('too-many-tokens');
    replica.expect('token-created', create(HOUR_MS));
    expect([...replica.state.tokens.keys()].sort()).toEqual(['more', 't1']);
  });
});

describe('the lease state machine', () => {
  it('grants a lease for 24 h, and the same one to a repeated request', () => {
    const replica = cluster(2);
    const { lease, reusedFrom } = replica.expect('acquired', acquireCommand(2, { time: at(10) }));
    expect(lease).toEqual({
      subnet: '10.5.1.0/24',
      ipv6Subnet: null,
      nodeId: node(2),
      attributes: attributes(2),
      state: 'active',
      expiresAt: 10 + DAY_MS,
    });
    expect(reusedFrom).toBeNull();
    expect(replica.expect('acquired', acquireCommand(2, { time: at(500) })).lease).toEqual(lease);
    const recreated = acquireCommand(2, { time: at(500), requestId: 'acquire-anew' });
    expect(replica.expect('acquired', recreated).lease).toEqual({ ...lease, expiresAt: 500 + DAY_MS });
  });
  it('does not restore a released lease for a late duplicate request', () => {
    const replica = cluster(2);
    const { lease } = replica.expect('acquired', acquireCommand(2));
    const release = { kind: 'release', time: at(1), nodeId: node(2), subnet: leaseKey(lease) } as const;
    replica.expect('released', release);
    replica.expect('released', release);
    expect(replica.refused(acquireCommand(2))).toBe('request-superseded');
    replica.expect('acquired', acquireCommand(1, { time: at(HOUR_MS) }));
    const later = acquireCommand(2, { time: at(HOUR_MS) });
    expect(replica.expect('acquired', later).lease.subnet, 'forgotten in the end').toBe('10.5.3.0/24');
  });
  it('refuses two hosts behind one public address', () => {
    const replica = cluster(3);
    replica.expect('acquired', acquireCommand(2));
    expect(replica.refused(acquireCommand(3, { attributes: attributes(2) }))).toBe('address-taken');
    replica.expect('acquired', acquireCommand(3));
    const update = { kind: 'update-attributes', nodeId: node(3) } as const;
    expect(replica.refused({ ...update, attributes: attributes(2) })).toBe('address-taken');
    expect(
      replica.expect('attributes-updated', { ...update, attributes: attributes(9) }).lease,
    ).toMatchObject({
      subnet: '10.5.2.0/24',
      attributes: attributes(9),
    });
    expect(replica.refused({ ...update, nodeId: node(1), attributes: attributes(1) })).toBe('no-lease');
  });
  it('marks only expired leases as absent, and reactivates them on renewal', () => {
    const replica = cluster(3);
    const first = leaseKey(replica.expect('acquired', acquireCommand(2)).lease);
    const second = leaseKey(replica.expect('acquired', acquireCommand(3)).lease);
    replica.expect('renewed', { kind: 'renew', time: at(HOUR_MS), nodeId: node(3), subnet: second });
    const subnets = [first, second, toCidr('10.5.77.0/24')];
    expect(
      replica.expect('marked-absent', { kind: 'mark-absent', time: at(DAY_MS - 1), subnets }).subnets,
    ).toEqual([]);
    expect(
      replica.expect('marked-absent', { kind: 'mark-absent', time: at(DAY_MS), subnets }).subnets,
    ).toEqual([first]);
    expect(replica.state.leases.get(first)?.state, 'still owned').toBe('absent');
    expect(replica.expect('acquired', acquireCommand(2, { requestId: 'back-again' })).lease).toMatchObject({
      subnet: first,
      state: 'active',
    });
    expect(replica.refused({ kind: 'renew', nodeId: node(2), subnet: second })).toBe('lease-not-held');
    expect(replica.refused({ kind: 'release', nodeId: node(2), subnet: second })).toBe('lease-not-held');
  });
  it('reserves a subnet for a host, also before it joins', () => {
    const replica = cluster(2);
    const subnet = toCidr('10.5.1.0/24');
    replica.expect('reserved', { kind: 'reserve', subnet, nodeId: node(3) });
    replica.expect('reserved', { kind: 'reserve', subnet, nodeId: node(3) });
    expect(replica.refused({ kind: 'reserve', subnet, nodeId: node(2) })).toBe('subnet-reserved');
    expect(replica.expect('acquired', acquireCommand(2, { previous: [subnet] })).lease.subnet).toBe(
      '10.5.2.0/24',
    );
    replica.expect('joined', joinCommand(3));
    expect(leaseKey(replica.expect('acquired', acquireCommand(3)).lease)).toBe(subnet);
    const taken = { kind: 'reserve', subnet: toCidr('10.5.2.0/24'), nodeId: node(3) } as const;
    expect(replica.refused(taken)).toBe('lease-taken');
    expect(replica.refused({ ...taken, subnet: toCidr('10.5.2.0/25') })).toBe('subnet-out-of-range');
    replica.expect('unreserved', { kind: 'unreserve', subnet });
    expect(replica.state.reservations.size).toBe(0);
  });
});

describe('set-config', () => {
  const other = configOf('{"Network":"10.6.0.0/16"}');
  const set = (expectedRevision: number, moveLeases = false, config = other) =>
    ({ kind: 'set-config', expectedRevision, config, moveLeases }) as const;

  it('numbers revisions and rejects a change based on an outdated one', () => {
    const replica = cluster(1);
    expect(replica.refused(set(2))).toBe('config-changed');
    expect(replica.expect('config-set', set(1)).revision).toBe(2);
    expect(replica.expect('config-set', set(1)).revision, 'repeated').toBe(2);
  });
  it('moves leases only when confirmed, and the old subnet drains until its host releases it', () => {
    const replica = cluster(3);
    const old = replica.expect('acquired', acquireCommand(2)).lease;
    const { refusal } = replica.expect('refused', set(1));
    expect(refusal).toMatchObject({ code: 'config-moves-leases', exitCode: 9 });
    expect(refusal.text).toContain('1 host: host-2');
    replica.expect('config-set', set(1, true));
    expect(leases(replica), 'nothing moves by itself').toEqual([old]);
    const moved = replica.expect('acquired', acquireCommand(2, { requestId: 'after-config' })).lease;
    expect(moved.subnet).toBe('10.6.1.0/24');
    expect(leases(replica)).toEqual([{ ...old, state: 'draining' }, moved]);
    expect(view(replica.state, node(2))).toMatchObject({ own: moved, peers: [] });
    expect(view(replica.state, node(2)).draining).toEqual([{ ...old, state: 'draining' }]);
    expect(view(replica.state, node(3))).not.toHaveProperty('draining');
    expect(view(replica.state, node(3)).peers.map((lease) => lease.state)).toEqual(['draining', 'active']);
    replica.expect('renewed', { kind: 'renew', time: at(1), nodeId: node(2), subnet: leaseKey(old) });
    expect(replica.state.leases.get(leaseKey(old))?.state).toBe('draining');
    replica.expect('released', { kind: 'release', time: at(2), nodeId: node(2), subnet: leaseKey(old) });
    expect(leases(replica)).toEqual([moved]);
  });
  it('needs --yes again only if a further lease would move', () => {
    const replica = cluster(2);
    replica.expect('acquired', acquireCommand(2));
    replica.expect('config-set', set(1, true));
    replica.expect('acquired', acquireCommand(2, { requestId: 'after-config' }));
    const vxlan = configOf('{"Network":"10.6.0.0/16","Backend":{"Type":"vxlan"}}');
    expect(replica.expect('config-set', set(2, false, vxlan)).revision, 'one drains').toBe(3);
    expect(replica.refused(set(3, false, configOf('{"Network":"10.7.0.0/16"}')))).toBe('config-moves-leases');
  });
  it('adds IPv6 if every member supports it, and hosts keep their IPv4 subnets', () => {
    const replica = cluster(2);
    const { lease } = replica.expect('acquired', acquireCommand(2));
    const dual = configOf('{"Network":"10.5.0.0/16","EnableIPv6":true,"IPv6Network":"fc00::/48"}');
    expect(replica.refused(set(1, false, dual))).toBe('config-moves-leases');
    replica.expect('config-set', set(1, true, dual));
    const recreated = acquireCommand(2, { requestId: 'after-config', attributes: dualAttributes(2) });
    const { lease: both } = replica.expect('acquired', recreated);
    expect([both.subnet, both.ipv6Subnet]).toEqual([lease.subnet, 'fc00:0:0:1::/64']);
    expect(leases(replica)).toEqual([both]);
  });
});

it("a host's view of the state has everything that its data plane needs", () => {
  const replica = cluster(3);
  replica.expect(
    'acquired',
    acquireCommand(3, { attributes: { ...attributes(3), publicIp: toIp('198.51.100.3') } }),
  );
  const { lease } = replica.expect('acquired', acquireCommand(1));
  expect(view(replica.state, node(1))).toEqual({
    index: 5,
    config: replica.state.config,
    own: lease,
    peers: [replica.state.leases.get(toCidr('10.5.1.0/24'))],
    // Host 2 is left out, because it has no lease yet.
    memberIps: ['192.0.2.1', '192.0.2.3', '198.51.100.3'],
  });
  expect(view(replica.state, node(2)).own).toBeNull();
});

describe('container DNS records', () => {
  const names = (n: number, change: Partial<NamesDifference>) =>
    ({ kind: 'set-names', nodeId: node(n), containers: [], gone: [], ...change }) as const;
  const web = { names: ['web'], addresses: [toIp('10.5.1.2')] };
  const db = { names: ['db', 'sql'], addresses: [toIp('10.5.1.3')] };

  it('are those that their host last announced, and survive a snapshot', () => {
    const replica = cluster(2);
    replica.expect('acquired', acquireCommand(1));
    replica.expect('names-set', names(1, { containers: [db, web] }));
    expect(replica.fromSnapshot().state.names.get(node(1))).toEqual([web, db]);
    const other = { ...web, names: ['www'] };
    replica.expect('names-set', names(1, { containers: [other], gone: db.addresses }));
    expect(replica.state.names.get(node(1))).toEqual([other]);
    replica.expect('names-set', names(1, { gone: web.addresses }));
    expect(replica.state.names.size).toBe(0);
    // Older versions read this snapshot, so it must not have the field.
    expect(new TextDecoder().decode(bytesOf(replica.machine))).not.toContain('"names"');
  });

  it('keep projects, health and services through a snapshot, until their host is removed', () => {
    const replica = cluster(2);
    replica.expect('acquired', acquireCommand(1));
    const detailed = { ...db, project: 'shop', healthy: false };
    replica.expect('names-set', names(1, { containers: [detailed], services: ['db.shop'] }));
    replica.expect('names-set', names(1, { containers: [web] }));
    const { state } = replica.fromSnapshot();
    expect([state.names.get(node(1)), state.services.get(node(1))]).toEqual([[web, detailed], ['db.shop']]);
    replica.expect('member-removed', { kind: 'member-remove', nodeId: node(1), keepsLease: false });
    expect(new TextDecoder().decode(bytesOf(replica.machine))).not.toContain('"services"');
  });

  it.each<[number, Partial<NamesDifference>]>([
    [6, { containers: [web] }],
    [7, { containers: [{ ...web, project: null }] }],
    [7, { containers: [{ ...web, healthy: false }] }],
    [7, { containers: [{ ...web, names: Array(17).fill('web') }] }],
    [7, { services: [] }],
  ])('need feature level %i for %j', (level, change) => {
    expect(commandVersion(names(1, change))).toBe(level);
  });

  it('are removed with their host, and accepted only for addresses in its subnet', () => {
    const replica = cluster(2);
    replica.expect('acquired', acquireCommand(1));
    replica.expect('acquired', acquireCommand(2));
    expect(replica.refused(names(2, { containers: [web] }))).toBe('names-outside-lease');
    expect(replica.refused(names(3, { containers: [web] }))).toBe('not-a-member');
    replica.expect('names-set', names(1, { containers: [web] }));
    replica.expect('member-removed', { kind: 'member-remove', nodeId: node(1), keepsLease: false });
    expect(replica.state.names.size).toBe(0);
  });

  it('are limited in number, but an update that shrinks them is always accepted', () => {
    const replica = cluster(1, { config: configOf('{"Network":"10.0.0.0/8","SubnetLen":16}') });
    const { lease } = replica.expect('acquired', acquireCommand(1));
    const base = cidrBase(lease.subnet ?? toCidr('10.0.0.0/16'));
    const many = Array.from({ length: 1_024 }, (_, n) => ({ names: ['x'], addresses: [ipAdd(base, n + 2)] }));
    replica.expect('names-set', names(1, { containers: many }));
    const more = { names: ['y'], addresses: [ipAdd(base, 5_000)] };
    expect(replica.refused(names(1, { containers: [more] }))).toBe('too-many-names');
    replica.expect('names-set', names(1, { containers: [more], gone: [ipAdd(base, 2)] }));
  });
});

it('the feature level can be raised but never lowered', () => {
  const replica = cluster(1);
  for (const featureLevel of [6, 5]) {
    expect(replica.expect('level-raised', { kind: 'raise-level', featureLevel }).featureLevel).toBe(6);
    expect(replica.state.featureLevel).toBe(6);
  }
});
