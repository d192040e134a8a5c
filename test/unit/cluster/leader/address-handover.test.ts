import { describe, expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { handOverAddresses } from '../../../../src/cluster/leader/address-handover.ts';
import { commandVersion, FEATURE_LEVEL_MIN, type Proposal } from '../../../../src/cluster/state/command.ts';
import { isPlaceholder } from '../../../../src/cluster/state/members/address-claims.ts';
import type { NodeId } from '../../../../src/cluster/state/members/node-id.ts';
import { ownLease } from '../../../../src/cluster/state/state.ts';
import type { Log } from '../../../../src/lib/logging/log.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import {
  acquireCommand,
  attributes,
  cluster,
  configOf,
  dualAttributes,
  joinCommand,
  node,
  profile,
  type Replica,
} from '../../../support/samples/cluster-state.ts';

const log = { info: () => undefined } as unknown as Log;

function threeHosts(): Replica {
  const replica = cluster(3);
  for (const n of [1, 2, 3]) replica.expect('acquired', acquireCommand(n));
  return replica;
}

/** Proposes as the leader, host 1, does. `responder` is the host that responds at every address. */
async function propose(replica: Replica, command: Proposal, responder: NodeId | null): Promise<string> {
  await handOverAddresses(command, {
    state: () => replica.state,
    self: toReplicaId(1),
    append: async (withdrawal) => {
      expect(commandVersion(withdrawal)).toBeLessThanOrEqual(FEATURE_LEVEL_MIN);
      expect(replica.apply(withdrawal).kind).not.toBe('refused');
    },
    log,
    hostAt: async () => responder,
  });
  const result = replica.apply(command);
  return result.kind === 'refused' ? result.refusal.code : result.kind;
}

/** The command by which host `n` announces the address of host `of`. */
function moves(n: number, of: number): Proposal {
  const { nodeId, name, port } = profile(n);
  return { kind: 'member-update', nodeId, name, port, address: profile(of).address };
}

describe('a host that announces the address of another member', () => {
  test('gets the address if it responds there, and the other member keeps its subnet', async () => {
    const replica = threeHosts();
    const before = ownLease(replica.state, node(3));
    expect(await propose(replica, moves(2, 3), node(2))).toBe('member-updated');
    replica.expect('attributes-updated', {
      kind: 'update-attributes',
      nodeId: node(2),
      attributes: attributes(3),
    });
    const after = ownLease(replica.state, node(3));
    expect(after?.subnet).toBe(before?.subnet);
    expect(isPlaceholder(toIp(after?.attributes.publicIp ?? ''))).toBe(true);
  });

  test.each([
    ['the other member', node(3)],
    ['a third host', node(1)],
    ['nobody', null],
  ])('is refused if %s responds there', async (_, responder) => {
    const replica = threeHosts();
    const { members, leases } = replica.state;
    expect(await propose(replica, moves(2, 3), responder)).toBe('address-taken');
    expect(replica.state).toMatchObject({ members, leases });
  });

  test('need not respond there itself if it is the leader or joining, provided the other member does not', async () => {
    const joins = joinCommand(4, { address: profile(3).address });
    expect(await propose(threeHosts(), moves(1, 3), null)).toBe('member-updated');
    expect(await propose(threeHosts(), joins, null)).toBe('joined');
    for (const command of [moves(1, 3), joins])
      expect(await propose(threeHosts(), command, node(3))).toBe('address-taken');
  });

  test('gets the address even if another member has already lost its own', async () => {
    const replica = threeHosts();
    for (const of of [2, 3]) expect(await propose(replica, moves(1, of), node(1))).toBe('member-updated');
  });

  test('gets an IPv6 address, and the other member keeps its IPv4 address', async () => {
    const config = configOf('{"Network":"10.5.0.0/16","EnableIPv6":true,"IPv6Network":"fd05::/48"}');
    const replica = cluster(3, { config });
    for (const n of [2, 3]) replica.expect('acquired', acquireCommand(n, { attributes: dualAttributes(n) }));
    const moved = { ...dualAttributes(2), publicIpv6: dualAttributes(3).publicIpv6 };
    const command: Proposal = { kind: 'update-attributes', nodeId: node(2), attributes: moved };
    expect(await propose(replica, command, node(2))).toBe('attributes-updated');
    expect(ownLease(replica.state, node(3))?.attributes).toMatchObject({
      publicIp: dualAttributes(3).publicIp,
      publicIpv6: '100::3',
    });
  });
});
