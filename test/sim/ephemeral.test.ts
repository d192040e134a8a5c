/**
 * When ephemeral hosts are replaced and removed. In every test, the world throws if a subnet is leased twice, or if a host
 * that a voter reaches is removed.
 */
import { expect, test } from 'vitest';
import { toReplicaId } from '../../raft/core/types.ts';
import { Random } from '../../raft/sim/random.ts';
import { confirms } from '../../src/cluster/absence/absence-rules.ts';
import { downtimeMs, evidenceOf, type VoterReport } from '../../src/cluster/absence/evidence.ts';
import { SlotRecords } from '../../src/cluster/absence/slot-records.ts';
import { slowdown } from '../../src/cluster/peers/retry-pace.ts';
import { ROLL_CALL_MAX } from '../../src/cluster/rpc/rpc.ts';
import { withFormerPlace } from '../../src/cluster/state/leases/former-place.ts';
import { isGone, type Member } from '../../src/cluster/state/members/member.ts';
import { join, newEpoch } from '../../src/cluster/state/members/member-commands.ts';
import { hostCapacity } from '../../src/cluster/state/networks/named-network.ts';
import { decodeState, encodeState } from '../../src/cluster/state/state.ts';
import { toCidr } from '../../src/lib/net/cidr.ts';
import {
  acquireCommand,
  DAY_MS,
  grant,
  HOUR_MS,
  joinCommand,
  node,
  profile,
} from '../support/samples/cluster-state.ts';
import { SEED } from '../support/seed.ts';
import { EphemeralWorld, type Machine, MINUTE_MS, VOTERS } from './ephemeral-world.ts';

async function started(world: EphemeralWorld, change?: Partial<Machine>): Promise<Machine> {
  const machine = world.machine(change);
  expect(await world.join(machine)).toBe('joined');
  await world.run(1_000);
  return machine;
}

/** A world with four running hosts, whose subnets are all taken by default. */
async function fourHosts(subnets = 7) {
  const world = new EphemeralWorld(subnets);
  return {
    world,
    a: await started(world),
    b: await started(world),
    c: await started(world),
    d: await started(world),
  };
}

function cutOff(...machines: readonly Machine[]): void {
  for (const machine of machines) machine.voters = [];
}

function inMassLoss({ state }: EphemeralWorld): readonly string[] {
  return [...state.members.values()].filter(({ ephemeral }) => ephemeral?.inMassLoss).map(({ name }) => name);
}

test.each([
  ['name and address', 30_000, true],
  ['name', 10 * MINUTE_MS, false],
])(
  'a successor with the same %s joins after %i ms, and inherits only the subnet',
  async (_, ms, hasAddress) => {
    const { world, a } = await fourHosts(32);
    world.apply({ kind: 'member-drain', nodeId: node(a.number), drained: true });
    const successor = world.machine({ name: a.name, ...(hasAddress && { place: a.place }) });
    cutOff(a);
    await world.run(ms - 1);
    expect(await world.join(successor)).toBe('replacement-pending');
    await world.run(1);
    expect(await world.join(successor)).toBe('joined');
    expect(successor.subnet).toBe(a.subnet);
    expect(world.memberOf(successor)).toMatchObject({ wantsVoter: false, ephemeral: {} });
    expect(world.memberOf(successor)).not.toHaveProperty('drained');
  },
);

test('a promoted host is never replaced or removed, and an ordinary token replaces no host', async () => {
  const { world, a, b } = await fourHosts();
  world.apply({ kind: 'member-role', nodeId: node(a.number), wantsVoter: true });
  cutOff(a, b);
  await world.run(HOUR_MS);
  expect(await world.join(world.machine({ name: b.name, tokenId: 't1' }))).toBe('name-taken');
  await world.run(2 * DAY_MS);
  expect(await world.join(world.machine({ name: a.name }))).toBe('name-taken');
});

test('a host that finds no free subnet gets that of the longest gone host, after ten minutes', async () => {
  const { world, a, b } = await fourHosts();
  cutOff(b);
  await world.run(5 * MINUTE_MS);
  cutOff(a);
  expect(await world.join(world.machine())).toBe('no-free-subnet');
  await world.run(HOUR_MS);
  expect((await started(world, { tokenId: 't1' })).subnet).toBe(b.subnet);
  expect(world.memberOf(a)).toBeDefined();
});

test('hosts that join a full network together each get a subnet', async () => {
  const { world, a, b } = await fourHosts();
  cutOff(a, b);
  await world.run(HOUR_MS);
  expect(await Promise.all([world.join(world.machine()), world.join(world.machine())])).toEqual([
    'joined',
    'joined',
  ]);
});

test('a gone host gives up its slice only when a new host would get none', async () => {
  const { world, a } = await fourHosts(250);
  const range = toCidr('10.64.0.0/22');
  world.apply({ kind: 'network-create', id: '00000000a1', name: 'web', range, internal: false });
  const slot = world.state.slots.get(node(a.number));
  cutOff(a);
  await world.run(HOUR_MS);
  for (let taken = world.state.slots.size; taken < hostCapacity(range); taken++) await started(world);
  expect(world.memberOf(a)).toBeDefined();
  const late = await started(world);
  expect([world.memberOf(a), world.state.slots.get(node(late.number))]).toEqual([undefined, slot]);
});

/** A network with 255 slices, of which c has lost the sixth, and then a the fourth. */
async function twoRemovedHosts() {
  const { world, a, c } = await fourHosts(250);
  const range = toCidr('10.64.0.0/16');
  world.apply({ kind: 'network-create', id: '00000000a1', name: 'web', range, internal: false });
  for (const machine of [c, a]) {
    cutOff(machine);
    await world.run(DAY_MS);
  }
  const join = async (machine = world.machine()): Promise<number | undefined> => {
    machine.voters = VOTERS;
    await world.join(machine);
    return world.state.slots.get(node(machine.number));
  };
  return { world, a, c, join };
}

test('the slices of removed hosts are reused last, in the order of the removals, also by hosts that join together', async () => {
  const { join } = await twoRemovedHosts();
  const slots = await Promise.all(Array.from({ length: 10 }, () => join()));
  expect(slots).toEqual([8, 9, 10, 11, 12, 13, 14, 15, 6, 4]);
});

test('a small group that has replaced twenty hosts can still create the smallest network', async () => {
  const { world, join } = await twoRemovedHosts();
  for (let replaced = 0; replaced < 20; replaced++) {
    const machine = world.machine();
    await join(machine);
    cutOff(machine);
    await world.run(DAY_MS + 2 * HOUR_MS, HOUR_MS);
  }
  await join();
  const small = { id: '00000000a2', name: 'small', range: toCidr('10.65.0.0/24'), internal: false };
  expect(world.apply({ kind: 'network-create', ...small }).kind).toBe('network-created');
});

test("a group that has outgrown the smallest network spares a removed host's slice among 31", async () => {
  const { world, join } = await twoRemovedHosts();
  const removed = world.machine();
  const slot = await join(removed);
  while (world.state.slots.size < 16) await join();
  cutOff(removed);
  await world.run(DAY_MS);
  expect(await join()).toBeGreaterThan(16);
  expect(await join(removed)).toBe(slot);
});

test('after a permanent host has joined, a removed host or its successor gets its slice', async () => {
  const { world, a, c, join } = await twoRemovedHosts();
  expect(await join(world.machine({ tokenId: 't1' }))).toBe(8);
  expect(await join(c)).toBe(6);
  expect(await join(world.machine({ name: a.name }))).toBe(4);
});

test('a returning host requests its slot even if that is the lowest free one', async () => {
  const { world, a } = await twoRemovedHosts();
  world.apply(joinCommand(a.number, { tokenId: 'ephemeral' }));
  const [sample = expect.unreachable()] = world.state.leases.values();
  const former = { lastLease: { ...sample, subnet: a.subnet ?? null }, lastSlot: 4 };
  expect(withFormerPlace(world.state, acquireCommand(a.number), former).slot).toBe(4);
});

test('a leader that has not seen the removals still prefers a slice that was never used', async () => {
  const { world, a, join } = await twoRemovedHosts();
  world.slotRecords = new SlotRecords();
  expect(await join()).toBe(8);
  expect(await join(a)).toBe(4);
});

test('a day under changing leaders removes a host, but neither time without a leader nor a stopped agent does', async () => {
  const { world, a, b } = await fourHosts();
  cutOff(a);
  b.hasAgent = false;
  for (const leader of [...VOTERS, null, null, null]) {
    world.elect(leader);
    await world.run(7 * HOUR_MS, HOUR_MS);
  }
  world.elect(toReplicaId(1));
  await world.run(2 * HOUR_MS);
  expect(world.memberOf(a)).toBeDefined();
  await world.run(HOUR_MS);
  expect(world.state.expired).toEqual([a.replicaId]);
  expect(isGone(world.memberOf(b))).toBe(false);
});

test('a host is kept if it has returned unnoticed, or if a voter cannot be asked', async () => {
  const { world, a } = await fourHosts();
  cutOff(a);
  await world.run(HOUR_MS);
  a.voters = [toReplicaId(3)];
  a.hasAgent = false;
  for (const isolated of [toReplicaId(3), null]) {
    world.isolated = isolated;
    expect(await world.join(world.machine())).toBe('no-free-subnet');
  }
  expect(isGone(world.memberOf(a))).toBe(false);
});

test('a host that has begun to drop pings yields only to a successor at its address, or to age', async () => {
  const { world, a, b } = await fourHosts();
  a.dropsPings = b.dropsPings = true;
  await world.run(10 * MINUTE_MS, 30_000);
  cutOff(a, b);
  await world.run(HOUR_MS);
  expect(await world.join(world.machine())).toBe('no-free-subnet');
  expect(await world.join(world.machine({ name: a.name }))).toBe('replacement-pending');
  await started(world, { name: a.name, place: a.place });
  await world.run(DAY_MS);
  expect(world.memberOf(b)).toBeUndefined();
});

test('age removes none of a majority that vanishes together, until an hour after most have returned', async () => {
  const { world, a, b, c } = await fourHosts();
  for (const machine of [a, b, c]) {
    cutOff(machine);
    await world.run(10_000);
  }
  await world.run(3 * DAY_MS, DAY_MS);
  expect(inMassLoss(world)).toEqual([a.name, b.name, c.name]);
  a.voters = b.voters = VOTERS;
  await world.run(MINUTE_MS);
  world.elect(toReplicaId(2));
  await world.run(58 * MINUTE_MS);
  expect([inMassLoss(world), world.state.expired]).toEqual([[], []]);
  await world.run(3 * MINUTE_MS);
  expect(world.state.expired).toEqual([c.replicaId]);
});

test.each([1, 2, 5])('fast and steady replacement in a group of %i is no mass loss', async (size) => {
  const world = new EphemeralWorld(32);
  const group: Machine[] = [];
  for (let n = 0; n < 20; n++) {
    group.push(await started(world));
    if (group.length === size) cutOff(...group.splice(0, 1));
    await world.run(2_000);
  }
  expect(inMassLoss(world)).toEqual([]);
});

test('a mass loss ends when successors have taken the place of the hosts', async () => {
  const world = new EphemeralWorld(32);
  await started(world);
  cutOff(await started(world), await started(world));
  await world.run(MINUTE_MS);
  expect(inMassLoss(world)).toHaveLength(2);
  await started(world);
  expect(inMassLoss(world)).toEqual([]);
});

test('gone hosts do not slow down the retries of the others', async () => {
  const world = new EphemeralWorld(250);
  const group = Array.from({ length: 96 }, () => world.machine());
  for (const machine of group) await world.join(machine);
  expect(slowdown(world.state)).toBe(3);
  cutOff(...group.slice(10));
  await world.run(10_000, 1_000);
  expect(slowdown(world.state)).toBe(1);
});

function report({ replicaId }: Member, watchedMs: number, disconnectedMs: number | null): VoterReport {
  return {
    kind: 'roll-call',
    watchedMs,
    hosts: [{ replica: replicaId, probe: 'unanswered', isConnected: false, disconnectedMs }],
  };
}

test('time in which a restarted or missing voter may have had a session is no downtime', async () => {
  const { world, a } = await fourHosts();
  const host = world.memberOf(a) ?? expect.unreachable();
  const steady = report(host, DAY_MS, null);
  const restarted = report(host, 5_000, null);
  expect(evidenceOf({ reports: [steady, restarted], missingVoters: [] }, host).disconnectedMs).toBe(5_000);
  expect(evidenceOf({ reports: [steady], missingVoters: [toReplicaId(3)] }, host).disconnectedMs).toBe(0);
});

test('a short session between two roll calls restarts the downtime', async () => {
  const { world, a } = await fourHosts();
  cutOff(a);
  await world.run(HOUR_MS);
  const { state } = world;
  const host = world.memberOf(a) ?? expect.unreachable();
  const roll = { reports: [report(host, DAY_MS, 5_000)], missingVoters: [] };
  const moment = { state, leaderTime: state.leaderTime, clusterTime: state.time };
  expect(confirms(roll, moment, host, 'room')).toBe(false);
  expect(downtimeMs(state, host, evidenceOf(roll, host), state.time)).toBe(5_000);
});

test('a promoted host stays permanent when it joins with an ephemeral token after two recoveries', async () => {
  const { world, a, b } = await fourHosts();
  world.apply({ kind: 'member-role', nodeId: node(a.number), wantsVoter: true });
  let { state } = world;
  const start = {
    profile: profile(1),
    token: grant('t1', { ephemeral: true }),
    caCertificates: state.ca.certificates,
  };
  for (const epoch of [2, 3])
    state = decodeState(encodeState(newEpoch(state, { ...start, epoch }).state)) ?? expect.unreachable();
  const [promoted, other] = [a, b].map(({ number }) =>
    join(state, joinCommand(number, { time: state.time })),
  );
  expect(promoted).toHaveProperty('result.member');
  expect(promoted).not.toHaveProperty('result.member.ephemeral');
  expect(other).toHaveProperty('result.member.ephemeral');
});

test('a gone ephemeral host loses its subnet before an absent permanent host does', async () => {
  const { world, a } = await fourHosts(8);
  const { subnet = expect.unreachable() } = await started(world, { tokenId: 't1' });
  await world.run(9 * DAY_MS);
  world.apply({ kind: 'mark-absent', subnets: [subnet] });
  cutOff(a);
  await world.run(HOUR_MS);
  expect((await started(world)).subnet).toBe(a.subnet);
});

test('no other host takes the subnet that a successor is about to inherit', async () => {
  const { world, a } = await fourHosts();
  const { nodeId, replicaId, name } = world.memberOf(a) ?? expect.unreachable();
  cutOff(a);
  world.apply({ kind: 'ephemeral-expire', nodeId, replicaId });
  const { number } = world.machine();
  world.apply(joinCommand(number, { name, tokenId: 'ephemeral' }));
  expect(await world.join(world.machine())).toBe('no-free-subnet');
  expect(world.apply(acquireCommand(number))).toMatchObject({ lease: { subnet: a.subnet } });
});

test('many gone hosts without a subnet do not hide the host that can make room', async () => {
  const { world, a } = await fourHosts();
  for (let n = 0; n < ROLL_CALL_MAX; n++)
    world.apply(joinCommand(world.machine().number, { tokenId: 'ephemeral' }));
  await world.run(1_000);
  cutOff(a);
  await world.run(HOUR_MS);
  expect((await started(world)).subnet).toBe(a.subnet);
});

/** Changes the leader and the partition among the voters, and starts or ends a fault of one host. */
function disturb(world: EphemeralWorld, group: readonly Machine[], random: Random): void {
  if (random.chance(0.1)) {
    const [leader = null, follower = null] = random.sample(VOTERS, 2);
    world.elect(random.chance(0.1) ? null : leader);
    world.isolated = random.chance(0.2) ? follower : null;
  }
  for (const machine of random.sample(group, 1)) {
    machine.voters = random.chance(0.3) ? random.sample(VOTERS, random.integer(0, 1)) : VOTERS;
    machine.hasAgent = random.chance(0.85);
  }
  // The hardest case for the leader: a gone host is back, but only for a voter that the leader cannot ask.
  const gone = group.filter((machine) => isGone(world.memberOf(machine)));
  if (world.isolated !== null) for (const machine of gone) machine.voters = [world.isolated];
}

test(`1,000 hosts are replaced in 32 subnets under faults, and leave nothing behind (seed ${SEED})`, async () => {
  const random = new Random(SEED);
  const world = new EphemeralWorld(32);
  const group: Machine[] = [];
  for (let n = 0; n < 20; n++) group.push(await started(world));
  const joins = { successors: 0, returns: 0 };
  const joinIfNeeded = async (): Promise<void> => {
    for (const machine of group.filter((each) => each.voters === VOTERS && !world.memberOf(each))) {
      const kind = machine.replicaId === undefined ? 'successors' : 'returns';
      if ((await world.join(machine)) === 'joined') joins[kind] += 1;
    }
  };
  world.losesProposal = () => random.chance(0.02);
  for (let round = 0; joins.successors < 1_000; round++) {
    expect(round, 'replacement makes progress').toBeLessThan(3_000);
    const members = group.filter((machine) => world.memberOf(machine));
    for (const old of random.sample(members, members.length > 16 ? 1 : 0)) {
      cutOff(old);
      const likeness = random.pick([{}, {}, { name: old.name }, { name: old.name, place: old.place }]);
      group[group.indexOf(old)] = world.machine(likeness);
    }
    await world.run(random.integer(1_000, 12 * MINUTE_MS));
    // The leader has not seen these changes when the joins arrive.
    disturb(world, group, random);
    await joinIfNeeded();
  }

  world.losesProposal = () => false;
  world.isolated = null;
  world.elect(toReplicaId(1));
  for (const machine of group) Object.assign(machine, { voters: VOTERS, hasAgent: true });
  await world.run(DAY_MS + HOUR_MS, HOUR_MS);
  await joinIfNeeded();
  expect(joins.returns, 'removed hosts have come back').toBeGreaterThan(0);
  // Every peer that `status` could report is up.
  expect(new Set(world.machines.values())).toEqual(new Set(group));
  expect([...world.state.members.values()].filter(isGone)).toEqual([]);
  expect(world.state.leases.size).toBe(VOTERS.length + group.length);
});
