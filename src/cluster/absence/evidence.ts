/** Combines what the voters report of a learner, and says whether and for how long that host is gone. Pure. */
import type { ReplicaId } from '../../../raft/index.ts';
import type { ProbeResult } from '../peers/subnet-probe.ts';
import type { AnswerOf } from '../rpc/rpc.ts';
import { type ClusterTime, LEASE_LIFETIME_MS } from '../state/leases/lease.ts';
import type { Member } from '../state/members/member.ts';
import { type ClusterState, ownLease } from '../state/state.ts';

export type VoterReport = AnswerOf<'roll-call'>;

export interface Roll {
  readonly reports: readonly VoterReport[];
  /** The voters that have not responded. Any host may still be reachable from them. */
  readonly missingVoters: readonly ReplicaId[];
}

export interface Evidence {
  /** Whether any voter has a session with the host's agent. */
  readonly isConnected: boolean;
  /** The best result of the voters' probes of the host's subnet. */
  readonly probe: ProbeResult;
  /** A lower bound for the time in which no voter has had a session with the host. */
  readonly disconnectedMs: number;
  /** The time since the last session that a voter remembers; infinite if there is none. */
  readonly sinceSessionMs: number;
}

export function evidenceOf({ reports, missingVoters }: Roll, { replicaId }: Member): Evidence {
  const contacts = reports.flatMap(({ hosts }) => hosts.filter(({ replica }) => replica === replicaId));
  const probes = contacts.map(({ probe }) => probe);
  const sinceSessions = contacts.flatMap(({ disconnectedMs }) => disconnectedMs ?? []);
  const sinceSessionMs = Math.min(...sinceSessions);
  // The last session may have been with a voter that has restarted since, or that is missing.
  const shortestWatchMs = Math.min(...reports.map(({ watchedMs }) => watchedMs));
  const isUnknown = sinceSessions.length === 0 && missingVoters.length > 0;
  return {
    isConnected: contacts.some(({ isConnected }) => isConnected),
    probe: (['replied', 'unanswered'] as const).find((result) => probes.includes(result)) ?? 'impossible',
    disconnectedMs: isUnknown ? 0 : Math.min(shortestWatchMs, sinceSessionMs),
    sinceSessionMs,
  };
}

export function isReached({ isConnected, probe }: Evidence): boolean {
  return isConnected || probe === 'replied';
}

/**
 * A lower bound for how long a host that no voter reaches has been down. Also uses the last renewal of the host's
 * lease, because voters forget their sessions when they restart.
 */
export function downtimeMs(
  state: ClusterState,
  member: Member,
  evidence: Evidence,
  now: ClusterTime,
): number {
  const lease = ownLease(state, member.nodeId);
  const renewedAt = lease === undefined ? member.joinedAt : lease.expiresAt - LEASE_LIFETIME_MS;
  const recordedMs = state.leaderTime - (member.ephemeral?.goneSince ?? state.leaderTime);
  const expiredMs = lease?.state === 'absent' ? now - lease.expiresAt : 0;
  const observedMs = Math.min(evidence.disconnectedMs, now - renewedAt);
  return Math.min(Math.max(expiredMs, recordedMs, observedMs), evidence.sinceSessionMs);
}
