/** The prediction of what `member promote` and `member demote` lead to. */
import { describe, expect, it } from 'vitest';
import {
  type RoleProspect,
  roleNotReached,
  roleProspect,
} from '../../../../../src/cluster/state/members/voters.ts';
import type { ClusterState } from '../../../../../src/cluster/state/state.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { cluster, member } from '../../../../support/samples/cluster-state.ts';

/** Changes the role of `host`. Host n has the n-th `wantsVoter` of `roles`, and the first `voting` hosts vote. */
function prospect(
  roles: readonly (boolean | null)[],
  voting: number,
  host: number,
  wantsVoter: boolean,
  hasPeers = true,
  unreachable: readonly number[] = [],
  differing: readonly number[] = [],
  older: readonly number[] = [],
): RoleProspect {
  const members = roles.map((role, i) => member(i + 1, { wantsVoter: role }));
  const state: ClusterState = {
    ...cluster(1).state,
    members: new Map(members.map((one) => [one.nodeId, one])),
    peers: hasPeers ? [toIp('192.0.2.99')] : [],
  };
  const voters = members.slice(0, voting).map((one) => one.replicaId);
  const blocked = new Map(unreachable.map((n) => [member(n).replicaId, ['host-1']]));
  const diverged = differing.map((n) => member(n).replicaId);
  const tooOld = older.map((n) => member(n).replicaId);
  return roleProspect({ state, voters, target: member(host), wantsVoter, blocked, diverged, tooOld });
}

const code = (what: RoleProspect): string => (what.kind === 'refused' ? what.refusal.code : what.kind);

it('a learner whose version is too old is not promoted, and is not the second of a pair', () => {
  expect(code(prospect([true, null, true], 1, 2, true, true, [], [], [2]))).toBe('version-too-old');
  expect(prospect([true, null, true], 1, 2, true, true, [], [], [3])).toMatchObject({
    kind: 'waits',
    text: expect.stringContaining('The version is too old on host-3.'),
  });
});

describe('a host that the voters cannot connect to', () => {
  it('waits, and the user is told which port to open', () => {
    expect(prospect([true, null, true], 1, 2, true, true, [2])).toEqual({
      kind: 'waits',
      text: expect.stringMatching(/until host-1 can connect to it. Open TCP and UDP port 6473 of 192.0.2.2/),
    });
  });
  it('is neither the second of a pair nor a replacement', () => {
    const named = expect.stringContaining(`cannot connect to ${member(4).name}.`);
    expect(prospect([true, null, null, true], 1, 2, true, true, [4])).toEqual({ kind: 'waits', text: named });
    expect(prospect([true, true, true, null], 3, 2, false, true, [4])).toMatchObject({
      refusal: { text: named },
    });
  });
});

describe('a learner whose state differs', () => {
  it('is not promoted, but can be bound', () => {
    expect(code(prospect([true, null, true], 1, 2, true, true, [], [2]))).toBe('learner-diverged');
    expect(code(prospect([true, null, true], 1, 2, false, true, [], [2]))).toBe('soon');
  });
  it('is not the second of a pair, and is no obstacle to two others', () => {
    expect(prospect([true, null, true], 1, 2, true, true, [], [3])).toEqual({
      kind: 'waits',
      text: expect.stringContaining(`The cluster state differs on ${member(3).name}.`),
    });
    expect(code(prospect([true, null, true, true], 1, 2, true, true, [], [3]))).toBe('soon');
  });
});

describe('a promotion to voter', () => {
  it('waits for a second candidate to keep the voter count odd', () => {
    expect(code(prospect([true, null, null], 1, 2, true))).toBe('waits');
    expect(code(prospect([true, null, true], 1, 2, true))).toBe('soon');
    expect(code(prospect([true, null, null], 1, 2, true, false)), 'where nobody was named').toBe('soon');
    expect(code(prospect([true, true, null], 2, 3, true))).toBe('soon');
  });
  it('replaces a demoted voter', () => {
    expect(code(prospect([true, true, false, null], 3, 4, true))).toBe('soon');
  });
  it('is limited to seven voters', () => {
    const roles = Array.from({ length: 8 }, () => true);
    expect(code(prospect(roles, 7, 8, true))).toBe('too-many-voters');
  });
});

describe('a demotion to learner', () => {
  it('needs a replacement voter', () => {
    expect(code(prospect([true, true, true, null], 3, 2, false))).toBe('soon');
    const refused = prospect([true, true, true, false], 3, 2, false);
    expect(refused).toMatchObject({ refusal: { code: 'too-few-voters', exitCode: 1 } });
    expect(code(prospect([true, null, null], 1, 1, false))).toBe('too-few-voters');
  });
  it('waits for a second demotion to keep the voter count odd', () => {
    const five = [true, true, true, true, true];
    expect(code(prospect(five, 5, 2, false))).toBe('waits');
    expect(code(prospect([true, true, false, true, true], 5, 2, false))).toBe('soon');
    expect(code(prospect([true, true, true, true], 4, 2, false))).toBe('soon');
  });
  it('is already complete for a learner', () => {
    expect(code(prospect([true, null], 1, 2, false))).toBe('soon');
  });
});

it('a promotion that times out names a comparison without a verdict as its cause', () => {
  const target = member(2);
  const { code, exitCode, text, fix } = roleNotReached(target, true, [target.replicaId]);
  expect({ code, exitCode }).toEqual({ code: 'role-not-reached', exitCode: 8 });
  expect(text).toContain('could not be compared');
  expect(fix).toContain(`"tsflannel status" on ${target.name}`);
  expect(fix).not.toContain('caught up');

  expect(roleNotReached(target, true, [member(3).replicaId]).fix).toContain('caught up');
});
