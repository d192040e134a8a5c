/**
 * Decides when an ephemeral host counts as gone, and when it may be removed. A partition looks the same as a deleted
 * machine, so during the first day a host is removed only if a new host needs its name, its address or its room in
 * the cluster. Pure.
 */
import { isDeepStrictEqual } from 'node:util';
import type { CommandOf } from '../state/command.ts';
import type { ClusterTime } from '../state/leases/lease.ts';
import { type EphemeralRecord, isGone, type Member } from '../state/members/member.ts';
import { type ClusterState, ownLease } from '../state/state.ts';
import { type Evidence, evidenceOf, isReached, type Roll } from './evidence.ts';

const MINUTE_MS = 60_000;

/** For each reason to remove a host, how long that host must have been gone. */
export const GONE_MS_MIN = {
  /** A joining host has the gone host's name and address. */
  address: 30_000,
  /**
   * A joining host has the gone host's name. With less time, a clone would replace an original that is
   * rebooting.
   */
  name: 10 * MINUTE_MS,
  /** A joining host finds no free subnet or no slice of a named network, or the member limit is reached. */
  room: 10 * MINUTE_MS,
  age: 24 * 60 * MINUTE_MS,
} as const;
export type RemovalReason = keyof typeof GONE_MS_MIN;

/**
 * The time within which hosts must be found gone to count as one mass loss, in which most hosts vanish
 * together.
 */
const TOGETHER_MS = 2 * MINUTE_MS;

/** The least time that hosts which are still gone get to return after their mass loss has ended. */
const RETURN_MS = 60 * MINUTE_MS;

export interface Moment {
  readonly state: ClusterState;
  /**
   * The current reading of a clock that runs only while the cluster has a leader. `state.leaderTime` is the last
   * reading in the log.
   */
  readonly leaderTime: number;
  readonly clusterTime: ClusterTime;
}

export function ephemeralMembers({ members }: ClusterState): readonly Member[] {
  return [...members.values()].filter(({ ephemeral }) => ephemeral !== undefined);
}

/** How long a host has been gone; 0 if it is up or permanent. */
export function goneMs({ leaderTime }: Pick<Moment, 'leaderTime'>, { ephemeral }: Member): number {
  return leaderTime - (ephemeral?.goneSince ?? leaderTime);
}

/**
 * Whether the host's record allows its removal. A new roll call, in which all voters try to reach the host,
 * must also confirm it.
 */
export function isRemovable(moment: Moment, host: Member, reason: RemovalReason): boolean {
  if (goneMs(moment, host) < GONE_MS_MIN[reason]) return false;
  if (reason === 'age') return !host.ephemeral?.inMassLoss;
  return !needsProbe(moment, host, reason) || host.ephemeral?.repliesToProbes === true;
}

export function confirms(roll: Roll, moment: Moment, host: Member, reason: RemovalReason): boolean {
  const evidence = evidenceOf(roll, host);
  if (isReached(evidence) || !isRemovable(moment, host, reason)) return false;
  // Check the voters' sessions too, because the host's record misses a session that began and ended between
  // two roll calls.
  if (evidence.sinceSessionMs < GONE_MS_MIN[reason]) return false;
  // A voter that has not responded may still reach the host, unless the joining host has taken over its
  // address.
  if (roll.missingVoters.length > 0 && reason !== 'address') return false;
  return !needsProbe(moment, host, reason) || evidence.probe === 'unanswered';
}

/**
 * Whether the removal also needs an unanswered ping of the host's subnet. Only a ping distinguishes a dead host from
 * a stopped agent, because the kernel replies without the agent. A host without a lease needs no ping, because it has
 * no containers to lose.
 */
function needsProbe({ state }: Moment, { nodeId }: Member, reason: RemovalReason): boolean {
  return (reason === 'name' || reason === 'room') && ownLease(state, nodeId) !== undefined;
}

export interface Finding {
  readonly evidence: Evidence;
  /**
   * Whether the host has stayed connected for a while without replying to probes, so that it seems to drop
   * them.
   */
  readonly dropsProbes: boolean;
}

/** The ephemeral hosts' records that a roll call changes. `findingOf` gives undefined for a host that was not checked. */
export function changedRecords(
  moment: Moment,
  findingOf: (host: Member) => Finding | undefined,
): CommandOf<'ephemeral-update'>['hosts'] {
  const before = ephemeralMembers(moment.state);
  const after = before.map((host) => ({ ...host, ephemeral: nextRecord(moment, host, findingOf(host)) }));
  const hasAnyVanished = after.some((host, index) => isGone(host) && !isGone(before[index]));
  const begun = new Set(hasAnyVanished ? massLoss(moment, after) : []);
  const lasting = new Set(stillInMassLoss(moment, after));
  return after.flatMap((host, index) => {
    const isHeld = begun.has(host) || lasting.has(host);
    const record: EphemeralRecord = isHeld
      ? { ...host.ephemeral, inMassLoss: true }
      : outOfMassLoss(moment, host.ephemeral);
    return isDeepStrictEqual(record, before[index]?.ephemeral) ? [] : { replicaId: host.replicaId, record };
  });
}

/**
 * A host's record with `inMassLoss` cleared. `goneSince` is moved forward so that the host has RETURN_MS left before its
 * removal; otherwise the first hosts to return would cause the removal of those that are still booting.
 */
function outOfMassLoss({ leaderTime }: Moment, { inMassLoss, ...record }: EphemeralRecord): EphemeralRecord {
  if (!inMassLoss || record.goneSince === undefined) return record;
  const ageMsMax = GONE_MS_MIN.age - RETURN_MS;
  return { ...record, goneSince: Math.max(record.goneSince, leaderTime - ageMsMax) };
}

function nextRecord({ leaderTime }: Moment, { ephemeral = {} }: Member, finding?: Finding): EphemeralRecord {
  if (finding === undefined) return ephemeral;
  const { evidence, dropsProbes } = finding;
  if (!isReached(evidence)) return { goneSince: leaderTime, ...ephemeral };
  const replies = evidence.probe === 'replied' || (ephemeral.repliesToProbes && !dropsProbes);
  return replies ? { repliesToProbes: true } : {};
}

/**
 * The hosts of a mass loss that has just begun: those that vanished recently, if fewer than half as many hosts are up
 * as before. Steady replacement of hosts is no mass loss, however fast it is, because it keeps that number level.
 */
function massLoss(moment: Moment, hosts: readonly Member[]): readonly Member[] {
  const recent = hosts.filter((host) => isGone(host) && goneMs(moment, host) <= TOGETHER_MS);
  const times = [...new Set(recent.map((host) => goneMs(moment, host)))];
  const upBefore = Math.max(0, ...times.map((agoMs) => upAt(moment, hosts, agoMs).length));
  const upNow = hosts.filter((host) => !isGone(host)).length;
  return upBefore > 1 && upNow < upBefore / 2 ? recent : [];
}

/**
 * The hosts whose mass loss is still going on. A mass loss ends once at least half as many hosts are up as before it,
 * counting both returned and new hosts.
 */
function stillInMassLoss(moment: Moment, hosts: readonly Member[]): readonly Member[] {
  const held = hosts.filter(({ ephemeral }) => ephemeral?.inMassLoss);
  const upNow = hosts.filter((host) => !isGone(host)).length;
  const times = [...new Set(held.map((host) => goneMs(moment, host)))];
  const lasting = times.filter((agoMs) => upNow < upAt(moment, hosts, agoMs).length / 2);
  return held.filter((host) =>
    lasting.some((agoMs) => Math.abs(goneMs(moment, host) - agoMs) <= TOGETHER_MS),
  );
}

/** The hosts that were up `agoMs` ago: they had already joined, and were not yet gone. */
function upAt(moment: Moment, hosts: readonly Member[], agoMs: number): readonly Member[] {
  return hosts.filter((host) => moment.clusterTime - host.joinedAt >= agoMs && goneMs(moment, host) <= agoMs);
}
