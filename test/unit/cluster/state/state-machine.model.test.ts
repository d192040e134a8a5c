/** The invariants of the state machine, checked after each of many random commands. */
import { isDeepStrictEqual } from 'node:util';
import * as fc from 'fast-check';
import { expect, it, vi } from 'vitest';
import { findContradiction } from '../../../../src/cluster/state/ancestry-rules.ts';
import {
  type Command,
  type CommandResult,
  decodeCommand,
  decodeResult,
  encodeCommand,
  encodeResult,
  FEATURE_LEVEL,
  UnknownCommandError,
} from '../../../../src/cluster/state/command.ts';
import { awaitedAddress } from '../../../../src/cluster/state/leases/flannel-host.ts';
import { type Lease, leaseFits, leaseKey, subnetsOf } from '../../../../src/cluster/state/leases/lease.ts';
import { type ClusterState, decodeState } from '../../../../src/cluster/state/state.ts';
import { ClusterStateMachine, transition } from '../../../../src/cluster/state/state-machine.ts';
import type { Cidr } from '../../../../src/lib/net/cidr.ts';
import { DecodeError } from '../../../../src/lib/text/strict-json.ts';
import {
  bootstrapCommand,
  bytesOf,
  cluster,
  DAY_MS,
  entry,
  grant,
  type Replica,
} from '../../../support/samples/cluster-state.ts';
import { command, type Run, run } from '../../../support/samples/state-commands.ts';

/** These tests take seconds, and much longer on a busy machine. */
vi.setConfig({ testTimeout: 120_000 });

/** The everyday run has a fixed seed, so that it always reaches the rare events. The long run draws a new one. */
const RUNS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? { numRuns: 2_000 } : { numRuns: 150, seed: 1 };

function begin(config = bootstrapCommand().config, flannelHosts: Run['flannelHosts'] = []): Replica {
  return cluster(5, { config, token: grant('t1', { ttlMs: 100 * DAY_MS }), flannelHosts });
}

/** The family and the first and last address of a subnet. Deliberately independent of the program's arithmetic. */
function bounds(cidr: string): readonly [family: number, first: bigint, last: bigint] {
  const [base = '', length = ''] = cidr.split('/');
  if (base.includes('.')) {
    const first = base.split('.').reduce((sum, part) => sum * 256n + BigInt(part), 0n);
    return [4, first, first + (1n << BigInt(32 - Number(length))) - 1n];
  }
  const [head = '', tail = ''] = base.split('::').map((part) => part.split(':').filter(Boolean));
  const zeros = Array(8 - head.length - tail.length).fill('0');
  const first = [...head, ...zeros, ...tail].reduce((sum, part) => (sum << 16n) + BigInt(`0x${part}`), 0n);
  return [6, first, first + (1n << BigInt(128 - Number(length))) - 1n];
}

const knownBounds = new Map<string, ReturnType<typeof bounds>>();

function cachedBounds(cidr: string): ReturnType<typeof bounds> {
  const found = knownBounds.get(cidr) ?? bounds(cidr);
  knownBounds.set(cidr, found);
  return found;
}

function overlap(a: string, b: string): boolean {
  const [familyA, firstA, lastA] = cachedBounds(a);
  const [familyB, firstB, lastB] = cachedBounds(b);
  return familyA === familyB && firstA <= lastB && firstB <= lastA;
}

/** Maps each subnet, of either family, to the lease that holds it. */
function holders({ leases }: ClusterState): ReadonlyMap<Cidr, Lease> {
  return new Map([...leases.values()].flatMap((lease) => subnetsOf(lease).map((subnet) => [subnet, lease])));
}

/** An assertion that is much cheaper than `expect`, because it runs thousands of times in each run. */
function must(condition: boolean, what: string): void {
  if (!condition) throw new Error(what);
}

/** Checks deep equality cheaply, and calls `expect` only to describe a difference. */
function mustEqual(actual: unknown, expected: unknown): void {
  if (!isDeepStrictEqual(actual, expected)) expect(actual).toEqual(expected);
}

function checkState(state: ClusterState): void {
  const subnets = [...state.leases.values()].flatMap(subnetsOf);
  for (const [i, a] of subnets.entries()) {
    for (const b of subnets.slice(i + 1)) must(!overlap(a, b), `leases ${a} and ${b} overlap`);
    for (const b of state.released.keys()) must(!overlap(a, b), `lease ${a} and released ${b} overlap`);
  }
  const reserved = [...state.reservations.keys()];
  for (const [i, a] of reserved.entries())
    for (const b of reserved.slice(i + 1)) must(!overlap(a, b), `reservations ${a} and ${b} overlap`);
  const current = [...state.leases.values()].filter((lease) => lease.state !== 'draining');
  must(new Set(current.map((lease) => lease.nodeId)).size === current.length, 'two leases of one node');
  for (const [subnet, lease] of state.leases) {
    must((lease.subnet ?? lease.ipv6Subnet) === subnet, `${lease.subnet} stands under ${subnet}`);
    must(
      state.members.has(lease.nodeId) || lease.state !== 'active',
      `${subnet} is active and belongs to no member`,
    );
  }
  const members = [...state.members.values()];
  for (const key of ['name', 'address', 'replicaId', 'nodeId'] as const)
    must(new Set(members.map((one) => one[key])).size === members.length, `two members with one ${key}`);
  for (const one of members) must(one.replicaId < state.nextReplicaId, `${one.replicaId} was not minted`);
}

/** Checks that a subnet changes its owner only by a command that may do so. */
function checkMoves(before: ClusterState, after: ClusterState, cause: Command, result: CommandResult): void {
  const now = holders(after);
  const then = holders(before);
  for (const [subnet, old] of then) {
    if (now.get(subnet)?.nodeId === old.nodeId) continue;
    const given =
      (cause.kind === 'release' && cause.nodeId === old.nodeId && cause.subnet === leaseKey(old)) ||
      (cause.kind === 'member-remove' && cause.nodeId === old.nodeId && !cause.keepsLease);
    const abandoned = !before.members.has(old.nodeId) && isAbandonedBy(cause, old, after);
    // A lease that is reused loses the subnets of both families.
    const reused =
      result.kind === 'acquired' &&
      result.reusedFrom !== null &&
      subnetsOf(old).some((one) => now.get(one)?.nodeId === result.lease.nodeId) &&
      old.state === 'absent' &&
      old.expiresAt + 7 * DAY_MS <= after.time;
    must(given || reused || abandoned, `${subnet} left ${old.nodeId} by ${cause.kind}`);
  }
  for (const [subnet, lease] of now)
    if (!then.has(subnet))
      must(cause.kind === 'acquire' && cause.nodeId === lease.nodeId, `${subnet} appeared by ${cause.kind}`);
  for (const id of before.members.keys())
    must(cause.kind === 'member-remove' || after.members.has(id), `${id} vanished by ${cause.kind}`);
}

/** Checks that a host without a lease gets the lease that flannel knew at the same address. */
function checkKept(before: ClusterState, cause: Command, result: CommandResult): void {
  if (cause.kind !== 'acquire' || result.kind !== 'acquired') return;
  const kept = [...before.leases.values()].find(
    (lease) => awaitedAddress(lease) !== null && lease.attributes.publicIp === cause.attributes.publicIp,
  );
  if (kept === undefined || cause.attributes.publicIp === null || !leaseFits(before.config, kept)) return;
  if (cause.wanted !== null || cause.wantedIpv6 !== undefined) return;
  if ([...before.leases.values()].some(({ nodeId }) => nodeId === cause.nodeId)) return;
  if ([...before.reservations.values()].length > 0) return; // a reservation for the host would come first
  must(
    leaseKey(result.lease) === leaseKey(kept),
    `${leaseKey(kept)} was kept, ${leaseKey(result.lease)} given`,
  );
}

/** Checks that the history agrees with the present state, and has no gaps and no overlaps. */
function checkHistory(state: ClusterState): void {
  const { history, configRevision, config, time } = state;
  const last = history.configs.at(-1);
  must(last?.revision === configRevision && last.config === config, 'the last configuration is another one');
  must(
    history.configs.every(({ revision }, i, all) => revision === (all[0]?.revision ?? 0) + i),
    'a revision is missing',
  );
  const open = history.tenures.filter(({ until }) => until === null);
  const held = holders(state);
  must(open.length === held.size, `${open.length} open tenures for ${held.size} subnets`);
  for (const { subnet, nodeId } of open)
    must(held.get(subnet)?.nodeId === nodeId, `${subnet} is another one's`);
  for (const [i, a] of history.tenures.entries()) {
    must((a.from ?? 0) <= (a.until ?? time), `${a.subnet} was held backwards`);
    for (const b of history.tenures.slice(i + 1))
      must(
        (a.until !== null && a.until <= (b.from ?? 0)) || !overlap(a.subnet, b.subnet),
        `${a.subnet} and ${b.subnet} at once`,
      );
  }
}

/** True if the command gives a removed host's address to another host, which releases the removed host's lease. */
function isAbandonedBy(cause: Command, old: Lease, { leases }: ClusterState): boolean {
  if (cause.kind !== 'acquire' && cause.kind !== 'update-attributes') return false;
  const { publicIp, publicIpv6 } = old.attributes;
  return [...leases.values()].some(
    ({ nodeId, attributes }) =>
      nodeId === cause.nodeId &&
      ((publicIp !== null && attributes.publicIp === publicIp) ||
        (publicIpv6 !== null && attributes.publicIpv6 === publicIpv6)),
  );
}

/** The kind of result, and marks for two rare events that the run has to reach. */
function happened(after: ClusterState, result: CommandResult): readonly string[] {
  const drains = [...after.leases.values()].some((lease) => lease.state === 'draining');
  const reuses = result.kind === 'acquired' && result.reusedFrom !== null;
  return [result.kind, ...(drains ? ['+draining'] : []), ...(reuses ? ['+reused'] : [])];
}

/** The order of the keys in each map. Commands depend on it, and deep equality does not check it. */
function orders({ members, tokens, leases, reservations, released }: ClusterState): readonly string[][] {
  return [members, tokens, leases, reservations, released].map((map) => [...map.keys()]);
}

/** Applies a `join` or `acquire` a second time: it has to get the same answer and change nothing. */
function checkRepeat(state: ClusterState, cause: Command, first: CommandResult): void {
  if (first.kind !== 'joined' && first.kind !== 'acquired') return;
  const again = transition(state, cause, state.index);
  mustEqual({ ...again.result, reusedFrom: null }, { ...first, reusedFrom: null });
  mustEqual(again.state, state);
}

it('the state machine keeps its invariants for any command sequence, also after a snapshot restore', async () => {
  const kinds = new Set<string>();
  await fc.assert(
    fc.property(run, fc.nat({ max: 60 }), ({ config, flannelHosts, steps }, cut) => {
      const replica = begin(config, flannelHosts);
      let restored: Replica | undefined;
      const ancestors: ClusterState[] = [];
      for (const [i, step] of steps.entries()) {
        if (i === cut) restored = replica.fromSnapshot();
        const before = replica.state;
        const one = step(before);
        const result = replica.apply(one);
        const after = replica.state;
        for (const kind of happened(after, result)) kinds.add(kind);
        checkState(after);
        checkHistory(after);
        mustEqual(findContradiction(before, after), undefined);
        ancestors.push(before);
        checkMoves(before, after, one, result);
        checkKept(before, one, result);
        checkRepeat(after, one, result);
        must(after.time === Math.max(before.time, one.time), 'time went its own way');
        if (result.kind === 'refused') {
          mustEqual(after, { ...before, time: after.time, index: after.index });
          must(/^[A-Z].*\.$/.test(result.refusal.text), `no sentence: ${result.refusal.text}`);
        }
        mustEqual(decodeResult(encodeResult(result)), result);
        if (restored !== undefined) mustEqual(restored.apply(one), result);
      }
      for (const ancestor of ancestors) mustEqual(findContradiction(ancestor, replica.state), undefined);
      restored ??= replica.fromSnapshot();
      mustEqual(bytesOf(restored.machine), bytesOf(replica.machine));
      mustEqual(restored.state, replica.state);
      mustEqual(orders(restored.state), orders(replica.state));
    }),
    RUNS,
  );
  // The runs have to reach every kind of result, or they prove little.
  expect([...kinds].sort()).toEqual([
    '+draining',
    '+reused',
    'acquired',
    'address-released',
    'addresses-assigned',
    'attributes-updated',
    'ca-set',
    'config-set',
    'ephemeral-updated',
    'identities-set',
    'joined',
    'labels-set',
    'level-raised',
    'marked-absent',
    'member-removed',
    'member-updated',
    'names-set',
    'network-created',
    'network-removed',
    'network-updated',
    'ports-set',
    'refused',
    'released',
    'renewed',
    'reserved',
    'token-created',
    'token-revoked',
    'unreserved',
  ]);
});

it('the state machine restores only valid snapshots, and otherwise keeps its state', () => {
  const replica = begin();
  const bytes = bytesOf(replica.machine);
  const text = new TextDecoder().decode(bytes);
  const encode = (changed: string) => new TextEncoder().encode(changed);
  for (const bad of [
    '',
    '{}',
    text.slice(1),
    ` ${text}`,
    text.replace('"epoch":1', '"epoch":0'),
    text.replace('"formatVersion":3', '"formatVersion":1'),
    text.replace('"formatVersion":3', '"formatVersion":2'),
    text.replace('"formatVersion":3', '"formatVersion":4'),
    text.replace('"featureLevel":5', '"featureLevel":4'),
    text.replace('"featureLevel":5', `"featureLevel":${FEATURE_LEVEL + 1}`),
    text.replace('"leases":[]', '"leases":{}'),
    text.replace('"answers"', '"answerz"'),
    text.replace('"epoch":1', '"epoch":1.0'),
  ])
    expect(() => replica.machine.restore(encode(bad)), bad.slice(0, 40)).toThrow(DecodeError);
  expect(bytesOf(replica.machine)).toEqual(bytes);
  const empty = new ClusterStateMachine();
  expect(decodeState(bytesOf(empty))).toBeNull();
  replica.machine.restore(bytesOf(empty));
  expect(replica.machine.state).toBeNull();
});

it('the state machine throws only UnknownCommandError, whatever the payload', async () => {
  const { machine } = begin();
  const damaged = command.chain((one) => {
    const text = new TextDecoder().decode(encodeCommand(one));
    return fc
      .tuple(fc.nat({ max: text.length }), fc.nat({ max: 5 }), fc.string({ maxLength: 5 }))
      .map(([from, length, insert]) =>
        new TextEncoder().encode(text.slice(0, from) + insert + text.slice(from + length)),
      );
  });
  const json = fc.jsonValue().map((value) => new TextEncoder().encode(JSON.stringify(value)));
  const deep = new TextEncoder().encode(
    `{"version":1,"kind":"set-config","time":1,"expectedRevision":1,"moveLeases":true,"config":${'['.repeat(200_000)}${']'.repeat(200_000)}}`,
  );
  const check = (payload: Uint8Array) => {
    const before = machine.state;
    try {
      machine.apply(entry(payload, 9));
    } catch (error) {
      expect(error).toBeInstanceOf(UnknownCommandError);
      expect(machine.state).toBe(before);
    }
  };
  await fc.assert(fc.property(fc.oneof(fc.uint8Array(), json, damaged), check), { numRuns: 2_000 });
  expect(() => decodeCommand(deep)).toThrow(UnknownCommandError);
});
