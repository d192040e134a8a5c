import { describe, expect, test } from 'vitest';
import { LeaseGuard } from '../../../../src/cluster/leader/lease-guard.ts';
import type { LeaseAttributes } from '../../../../src/cluster/state/leases/lease.ts';
import { type Announcement, duplicateMacs } from '../../../../src/cluster/state/leases/lease-claims.ts';
import { vtepMac } from '../../../../src/cluster/state/leases/vtep-mac.ts';
import type { NodeId } from '../../../../src/cluster/state/members/node-id.ts';
import { TsflannelError } from '../../../../src/lib/errors.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Mac } from '../../../../src/lib/net/mac.ts';
import {
  acquireCommand,
  attributes,
  cluster,
  node,
  profile,
  type Replica,
} from '../../../support/samples/cluster-state.ts';
import { mac } from '../../../support/samples/kernel.ts';

const PRIVATE = toIp('172.31.0.9');
const LEFT = profile(4).address;

function withMac(n: number, VtepMAC: Mac): LeaseAttributes {
  return { ...attributes(n), backendData: { VNI: 1, VtepMAC } };
}

function announces(n: number, changes: Partial<LeaseAttributes>): Announcement {
  return { kind: 'update-attributes', nodeId: node(n), attributes: { ...withMac(n, mac(n)), ...changes } };
}

function moves(n: number, changes: object = {}): Announcement {
  const { nodeId, name, port } = profile(n);
  return { kind: 'member-update', nodeId, name, port, address: LEFT, ...changes };
}

/** Three members, and the lease of host 4, which is no member any more. */
function site(): Replica {
  const replica = cluster(4);
  for (const n of [1, 2, 3, 4])
    replica.expect('acquired', { ...acquireCommand(n), attributes: withMac(n, mac(n)) });
  replica.apply({ kind: 'member-remove', nodeId: node(4), keepsLease: true });
  return replica;
}

/** Proposes through one guard. The result is the code of the refusal, or the kind of the state machine's result. */
function proposer(replica: Replica, responder: NodeId | null = null) {
  const guard = new LeaseGuard({ state: () => replica.state, hostAt: async () => responder });
  return (command: Announcement, seenAt: string = PRIVATE): Promise<string> => {
    const append = async (): Promise<string> => {
      await new Promise(setImmediate); // a commit takes time
      return replica.apply(command).kind;
    };
    return guard.admit(command, seenAt, append).catch((error: unknown) => {
      if (error instanceof TsflannelError) return error.refusal.code;
      throw error;
    });
  };
}

describe('the address of a lease without a member', () => {
  const takeover = announces(2, { publicIp: LEFT });

  test.each([
    ['its lease', takeover],
    ['its member record', moves(2)],
    ['its lease, as if behind NAT', announces(2, { publicIp: LEFT, interfaceIp: LEFT, behindNat: true })],
  ])('is refused to a host elsewhere that announces it in %s', async (_, command) => {
    const replica = site();
    const { leases } = replica.state;
    expect(await proposer(replica, node(3))(command)).toBe('address-leased');
    expect(replica.state.leases).toBe(leases);
  });

  test('goes to a host that connects from it, or whose key responds there', async () => {
    expect(await proposer(site())(takeover, LEFT)).toBe('attributes-updated');
    expect(await proposer(site(), node(2))(takeover)).toBe('attributes-updated');
  });

  test('goes to a host behind 1:1 NAT that has joined with it, and connects from its private address', async () => {
    const replica = site();
    replica.expect('member-updated', moves(2));
    expect(await proposer(replica)(takeover)).toBe('attributes-updated');
  });

  test('may be shared from behind NAT, which proves nothing later', async () => {
    const replica = site();
    replica.apply({ kind: 'raise-level', featureLevel: 7 });
    const propose = proposer(replica);
    expect(await propose(moves(2, { behindNat: true, localAddress: PRIVATE }))).toBe('member-updated');
    expect(await propose(announces(2, { publicIp: LEFT, interfaceIp: PRIVATE, behindNat: true }))).toBe(
      'attributes-updated',
    );
    expect(await propose(takeover)).toBe('address-leased');
    expect(await propose(moves(2))).toBe('address-leased');
  });
});

test("a record at a NAT router's address does not get the lease that was left behind that router", async () => {
  const replica = cluster(4);
  replica.apply({ kind: 'raise-level', featureLevel: 7 });
  const home = { publicIp: LEFT, interfaceIp: toIp('192.168.1.4') };
  replica.expect('acquired', acquireCommand(2));
  replica.expect(
    'acquired',
    acquireCommand(4, { attributes: { ...attributes(4), ...home, behindNat: true } }),
  );
  replica.apply({ kind: 'member-remove', nodeId: node(4), keepsLease: true });
  const propose = proposer(replica);
  expect(await propose(moves(2))).toBe('member-updated');
  expect(await propose(announces(2, home))).toBe('address-leased');
  expect(await propose(announces(2, home), LEFT)).toBe('attributes-updated');
});

describe('a VXLAN MAC', () => {
  test.each([
    ['a member', mac(3)],
    ['a lease without a member', mac(4)],
    ["a member's next device", vtepMac(node(0x3000))],
  ])('of %s is refused', async (_, VtepMAC) => {
    const replica = site();
    const members = new Map(replica.state.members);
    const third = members.get(node(3)) ?? expect.unreachable();
    members.set(node(0x3000), { ...third, nodeId: node(0x3000) });
    const guard = new LeaseGuard({ state: () => ({ ...replica.state, members }) });
    const command = announces(2, { backendData: { VNI: 1, VtepMAC } });
    await expect(guard.admit(command, undefined, async () => null)).rejects.toMatchObject({
      refusal: { code: 'mac-taken' },
    });
  });

  test('is inherited together with the lease at the address of the host', async () => {
    expect(await proposer(site())(announces(2, withMac(4, mac(4))), LEFT)).toBe('attributes-updated');
  });

  test('goes to one of two clones that announce it together', async () => {
    const propose = proposer(site());
    const backendData = { VNI: 1, VtepMAC: mac(99) };
    const results = await Promise.all([2, 3].map((n) => propose(announces(n, { backendData }))));
    expect(results).toEqual(['attributes-updated', 'mac-taken']);
  });

  test('that two hosts have already is reported, and keeps neither from other changes', async () => {
    const replica = site();
    expect(duplicateMacs(replica.state)).toEqual([]);
    replica.expect('attributes-updated', announces(2, withMac(2, mac(3))));
    expect(duplicateMacs(replica.state)).toEqual([
      { mac: mac(3), hosts: [profile(2).name, profile(3).name] },
    ]);
    expect(await proposer(replica)(announces(2, { ...withMac(2, mac(3)), linkMtu: 1400 }))).toBe(
      'attributes-updated',
    );
  });
});
