/** Asks the voters which of them are connected to each other. That happens on demand, so an idle cluster pays nothing. */
import { setTimeout as delay } from 'node:timers/promises';
import type { ReplicaId } from '../../../raft/index.ts';
import type { Replica } from '../../cluster/replica.ts';
import {
  disconnectedPairs,
  failureTolerance,
  type SessionReports,
} from '../../cluster/voting/connectivity.ts';
import type { VotingState } from '../../diagnose/status/agent-state.ts';
import { deadline } from '../../lib/deadline.ts';

/** A voter that takes longer to respond counts as failed. The voters would elect a new leader after the same time. */
const RESPONSE_MS = 1_000;
/** How long voters get to connect to each other after a promotion or restart, before they count as disconnected. */
const SETTLE_MS = 250;

export async function votingState(replica: Replica | null): Promise<VotingState | undefined> {
  if (replica === null) return undefined;
  const { voters } = replica.raft.configuration;
  const reports = await settledSessions(replica, voters);
  const namesOf = (ids: readonly ReplicaId[]): readonly string[] => ids.map((id) => replica.nameOf(id));
  return {
    failureTolerance: failureTolerance(voters, reports),
    disconnected: disconnectedPairs(voters, reports).map(namesOf),
  };
}

async function settledSessions(replica: Replica, voters: readonly ReplicaId[]): Promise<SessionReports> {
  const reports = await sessions(replica, voters);
  const isSilent = [...reports.values()].some((connected) => connected.length === 0);
  if (isSilent || disconnectedPairs(voters, reports).length === 0) return reports;
  await delay(SETTLE_MS);
  return await sessions(replica, voters);
}

async function sessions(replica: Replica, voters: readonly ReplicaId[]): Promise<SessionReports> {
  const connected = voters.filter((voter) => replica.hears(voter));
  const reports = await Promise.all(
    connected.map(async (voter) => {
      const request = { method: 'whereabouts', replicas: voters } as const;
      const response = await replica.ask(voter, request, deadline(RESPONSE_MS));
      // The sessions of a host that has lost power look open for a while. The empty report contradicts them.
      return [
        voter,
        response?.kind === 'whereabouts' ? response.known.map((one) => one.replica) : [],
      ] as const;
    }),
  );
  return new Map([...reports, ...(voters.includes(replica.id) ? [[replica.id, connected] as const] : [])]);
}
