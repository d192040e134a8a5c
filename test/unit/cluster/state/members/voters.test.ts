import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { type Configuration, toReplicaId } from '../../../../../raft/core/types.ts';
import type { Member } from '../../../../../src/cluster/state/members/member.ts';
import { desiredConfiguration } from '../../../../../src/cluster/state/members/voters.ts';
import { type Ip, toIp } from '../../../../../src/lib/net/ip.ts';
import { member } from '../../../../support/samples/cluster-state.ts';

function peers(...hosts: number[]): readonly Ip[] {
  return hosts.map((n) => toIp(`192.0.2.${n}`));
}

function configuration(voters: number[], learners: number[], outgoing: number[] = []): Configuration {
  return {
    voters: voters.map(toReplicaId),
    outgoing: outgoing.map(toReplicaId),
    learners: learners.map(toReplicaId),
  };
}

interface Setup {
  readonly members: readonly Member[];
  readonly peers?: readonly Ip[];
  readonly voters: number[];
  readonly learners?: number[];
  readonly outgoing?: number[];
  readonly caughtUp?: number[];
  /** The replicas that have kept up for a while; `caughtUp` by default. */
  readonly stable?: number[];
  readonly dead?: number[];
  readonly blocked?: number[];
}

function desired(setup: Setup) {
  const { members, peers: named = [], voters, learners = [], outgoing = [] } = setup;
  return desiredConfiguration({
    members: members.map((one) => asJoined(one, named)),
    peers: named,
    current: configuration(voters, learners, outgoing),
    health: healthOf(setup),
    blocked: new Set(setup.blocked?.map(toReplicaId)),
  });
}

function healthOf({ caughtUp = [], stable = caughtUp, dead = [] }: Omit<Setup, 'members' | 'voters'>) {
  const ids = (hosts: number[]) => new Set(hosts.map(toReplicaId));
  return { caughtUp: ids(caughtUp), stable: ids(stable), dead: ids(dead) };
}

/** The record as the state machine makes it: a host that `--peers` named is to vote. */
function asJoined(one: Member, named: readonly Ip[]): Member {
  return one.wantsVoter !== false && named.includes(one.address) ? { ...one, wantsVoter: true } : one;
}

const hosts = (count: number) => Array.from({ length: count }, (_, i) => member(i + 1));

it('the voter policy proposes nothing when no change is needed', () => {
  expect(desired({ members: hosts(1), voters: [1] })).toBeNull();
  expect(desired({ members: hosts(2), voters: [1], learners: [2], caughtUp: [2] })).toBeNull();
});

it('the voter policy adds a new member as a learner, and drops a removed one', () => {
  expect(desired({ members: hosts(3), voters: [1], learners: [2] })).toEqual({
    voters: [1],
    learners: [2, 3],
  });
  expect(desired({ members: hosts(2), voters: [1], learners: [2, 3] })).toEqual({
    voters: [1],
    learners: [2],
  });
  expect(desired({ members: hosts(2), voters: [1, 2, 3] })).toEqual({ voters: [1, 2], learners: [] });
});

it('the voter policy waits while a membership change is in progress', () => {
  expect(desired({ members: hosts(3), voters: [1, 2], outgoing: [1], learners: [] })).toBeNull();
});

it('the voter policy does not change a configuration in which no voter is a member', () => {
  expect(desired({ members: [member(5)], voters: [1, 2, 3] })).toBeNull();
});

describe('the voter policy without --peers', () => {
  it('promotes the two longest-standing learners that have caught up, in one change', () => {
    const setup = { members: hosts(5), voters: [1], learners: [2, 3, 4, 5] };
    expect(desired({ ...setup, caughtUp: [5, 3, 4] })).toEqual({ voters: [1, 3, 4], learners: [2, 5] });
    expect(desired({ ...setup, caughtUp: [3] })).toBeNull();
  });
  it('stops at three voters', () => {
    expect(desired({ members: hosts(5), voters: [1, 2, 3], learners: [4, 5], caughtUp: [4, 5] })).toBeNull();
  });
  it('promotes one learner after a voter was removed', () => {
    const members = [member(1), member(2), member(4)];
    expect(desired({ members, voters: [1, 2, 3], learners: [4], caughtUp: [4] })).toEqual({
      voters: [1, 2, 4],
      learners: [],
    });
  });
  it('exceeds three voters only for --voter hosts, and never promotes a --learner host', () => {
    const members = [
      ...hosts(3),
      member(4, { wantsVoter: true }),
      member(5, { wantsVoter: true }),
      member(6, { wantsVoter: false }),
    ];
    const setup = { members, voters: [1, 2, 3], learners: [4, 5, 6] };
    expect(desired({ ...setup, caughtUp: [4, 5, 6] })).toEqual({ voters: [1, 2, 3, 4, 5], learners: [6] });
    expect(desired({ ...setup, caughtUp: [4, 6] })).toBeNull();
    const pair = [member(1), member(2, { wantsVoter: false }), member(3)];
    expect(desired({ members: pair, voters: [1], learners: [2, 3], caughtUp: [2, 3] })).toBeNull();
  });
  it('promotes a --voter host together with a host that has no preference', () => {
    const members = [member(1), member(2), member(3, { wantsVoter: true })];
    expect(desired({ members, voters: [1], learners: [2, 3], caughtUp: [2, 3] })?.voters).toEqual([1, 2, 3]);
  });
});

describe('the voter policy with --peers', () => {
  it('promotes the listed hosts in pairs', () => {
    const setup = { members: hosts(6), peers: peers(2, 4, 5, 6), voters: [1] };
    const first = { ...setup, learners: [2, 3, 4, 5, 6], caughtUp: [2, 3, 4, 5, 6] };
    expect(desired(first)).toEqual({ voters: [1, 2, 4], learners: [3, 5, 6] });
    const second = { ...setup, voters: [1, 2, 4], learners: [3, 5, 6], caughtUp: [3, 5, 6] };
    expect(desired(second)).toEqual({ voters: [1, 2, 4, 5, 6], learners: [3] });
  });
  it('rounds an even number of peers down to an odd number of voters', () => {
    expect(
      desired({ members: hosts(2), peers: peers(1, 2), voters: [1], learners: [2], caughtUp: [2] }),
    ).toBeNull();
    const four = {
      members: hosts(4),
      peers: peers(1, 2, 3, 4),
      voters: [1, 2, 3],
      learners: [4],
      caughtUp: [4],
    };
    expect(desired(four)).toBeNull();
  });
  it("lets a host's own --learner override the list", () => {
    const members = [member(1), member(2), member(3, { wantsVoter: false })];
    expect(
      desired({ members, peers: peers(1, 2, 3), voters: [1], learners: [2, 3], caughtUp: [2, 3] }),
    ).toBeNull();
  });
  it('does not promote a host that moved to a listed address after it joined', () => {
    const moved = { ...member(2), address: toIp('192.0.2.9') };
    const current = configuration([1], [2, 3]);
    const health = healthOf({ caughtUp: [2, 3] });
    const members = [{ ...member(1), wantsVoter: true }, moved, { ...member(3), wantsVoter: true }];
    expect(
      desiredConfiguration({ members, peers: peers(1, 3, 9), current, health, blocked: new Set() }),
    ).toBeNull();
  });
  it('stops at seven voters', () => {
    const setup = { members: hosts(9), peers: peers(1, 2, 3, 4, 5, 6, 7, 8, 9) };
    expect(
      desired({ ...setup, voters: [1, 2, 3, 4, 5, 6, 7], learners: [8, 9], caughtUp: [8, 9] }),
    ).toBeNull();
  });
});

describe('promotion timing', () => {
  const setup = { members: hosts(5), peers: peers(2, 3, 4, 5), voters: [1], learners: [2, 3, 4, 5] };
  const caughtUp = [2, 3, 4, 5];
  it('a requested voter is promoted as soon as it has caught up, in a one-voter cluster', () => {
    expect(desired({ ...setup, caughtUp, stable: [] })?.voters).toEqual([1, 2, 3]);
  });
  it('a requested voter is promoted as soon as it has caught up, in a three-voter cluster', () => {
    const three = { ...setup, voters: [1, 2, 3], learners: [4, 5], stable: [] };
    expect(desired({ ...three, caughtUp: [4] })).toBeNull();
    expect(desired({ ...three, caughtUp })?.voters).toEqual([1, 2, 3, 4, 5]);
  });
  it('any other host must be stable before it is promoted', () => {
    const unasked = { members: hosts(3), voters: [1], learners: [2, 3], caughtUp: [2, 3] };
    expect(desired({ ...unasked, stable: [3] })).toBeNull();
    expect(desired({ ...unasked, stable: [2, 3] })?.voters).toEqual([1, 2, 3]);
  });
});

describe('under a new leader, for which no learner is stable yet', () => {
  const setup = { voters: [1, 2, 3], learners: [4, 5], caughtUp: [4, 5], stable: [] };
  const others = hosts(5).slice(1);
  it('a demoted voter is replaced', () => {
    const members = [member(1, { wantsVoter: false }), ...others];
    expect(desired({ ...setup, members })).toEqual({ voters: [2, 3, 4], learners: [1, 5] });
  });
  it('a removed voter is replaced', () => {
    expect(desired({ ...setup, voters: [2, 3], members: others })?.voters).toEqual([2, 3, 4]);
  });
  it('a dead voter is not replaced', () => {
    expect(desired({ ...setup, members: hosts(5), dead: [1] })).toBeNull();
  });
  it('a stable learner is preferred as the replacement', () => {
    expect(desired({ ...setup, voters: [2, 3], members: others, stable: [5] })?.voters).toEqual([2, 3, 5]);
  });
});

describe('voter replacement', () => {
  it('replaces a dead voter with any eligible host, listed or not, but never a --learner host', () => {
    const setup = { peers: peers(1, 2, 3), voters: [1, 2, 3], learners: [4], caughtUp: [4], dead: [2] };
    expect(desired({ ...setup, members: hosts(4) })).toEqual({ voters: [1, 3, 4], learners: [2] });
    expect(desired({ ...setup, members: [...hosts(3), member(4, { wantsVoter: false })] })).toBeNull();
  });
  it('replaces a removed voter with an eligible host', () => {
    const members = [member(1), member(2), member(4)];
    const setup = { members, peers: peers(1, 2, 3), voters: [1, 2, 3], learners: [4] };
    expect(desired({ ...setup, caughtUp: [4] })).toEqual({ voters: [1, 2, 4], learners: [] });
    expect(desired(setup)).toEqual({ voters: [1, 2], learners: [4] });
  });
  it('replaces a demoted voter with an eligible host, and keeps it voting until then', () => {
    const members = [
      member(1, { wantsVoter: true }),
      member(2, { wantsVoter: false }),
      member(3, { wantsVoter: true }),
      member(4),
    ];
    const setup = { members, voters: [1, 2, 3], learners: [4] };
    expect(desired(setup)).toBeNull();
    expect(desired({ ...setup, caughtUp: [4] })).toEqual({ voters: [1, 3, 4], learners: [2] });
  });
});

it('the voter policy converges, and never promotes an ineligible host', async () => {
  const flags = fc.record({
    named: fc.boolean(),
    wants: fc.constantFrom(null, null, true, false),
    caughtUp: fc.boolean(),
    voter: fc.boolean(),
    removed: fc.integer({ min: 0, max: 9 }).map((n) => n === 0),
  });
  await fc.assert(
    fc.property(fc.array(flags, { minLength: 1, maxLength: 12 }), fc.boolean(), (all, anyPeers) => {
      const ids = all.map((_, i) => i + 1);
      const pick = (test: (flag: (typeof all)[number]) => boolean) =>
        all.flatMap((flag, i) => (test(flag) ? [i + 1] : []));
      const members = pick((flag) => !flag.removed).map((n) =>
        member(n, { wantsVoter: all[n - 1]?.wants ?? null }),
      );
      const setup = { members, peers: anyPeers ? peers(...pick((flag) => flag.named)) : [] };
      const caughtUp = pick((flag) => flag.caughtUp);
      let voters = pick((flag) => flag.voter).slice(0, 7);
      let learners = ids.filter((id) => !voters.includes(id));
      for (let round = 0; round < 9; round++) {
        const next = desired({ ...setup, voters, learners, caughtUp });
        if (next === null) break;
        expect(round, 'settles').toBeLessThan(8);
        const kept = voters.filter((id) => members.some((one) => one.replicaId === id));
        const isWanted = (id: number): boolean => all[id - 1]?.wants !== false;
        expect(next.voters).toEqual(expect.arrayContaining(kept.filter(isWanted)));
        expect(next.voters.filter((id) => !kept.includes(id)).every(isWanted)).toBe(true);
        if (next.voters.length > kept.length) expect(next.voters.length % 2).toBe(1);
        expect(next.voters.length).toBeLessThanOrEqual(7);
        expect([...next.voters, ...next.learners].sort((a, b) => a - b)).toEqual(
          members.map((one) => one.replicaId),
        );
        voters = [...next.voters];
        learners = [...next.learners];
      }
    }),
  );
});
