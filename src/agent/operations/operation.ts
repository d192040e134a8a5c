/** Types and helpers that all operations share: the running agent, and reading and changing the replicated state. */

import type { PeerFault } from '../../api/problems/peer-fault.ts';
import type { PathsToPeer } from '../../api/why.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import type { CommandResult, CommandResultKind, Proposal } from '../../cluster/state/command.ts';
import type { ClusterTime, Lease } from '../../cluster/state/leases/lease.ts';
import { toNodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { TsflannelError, type UserError } from '../../lib/errors.ts';
import type { ProcessLog } from '../../lib/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { localState } from '../cluster/local-state.ts';
import type { AgentParts } from '../extras/provided.ts';
import { explainLevel } from './cluster/feature-level.ts';

/** A running agent; src/agent/agent.ts implements it. An operation takes only the parts that it needs. */
export interface RunningAgent extends AgentParts {
  /** Diagnoses the peers to which no path works; see outages.ts. */
  readonly outages: {
    examine(dead: DeadSubnet, signal: AbortSignal): Promise<void>;
    diagnose(dead: DeadSubnet): PeerFault;
  };
  readonly log: ProcessLog;
  /** Brings the problems of all parts up to date. False if some part has not started, or cannot tell yet. */
  recheck(): Promise<boolean>;
  stop(): Promise<void>;
}

/** A subnet of a peer to which no path works. */
export interface DeadSubnet {
  readonly lease: Lease;
  readonly subnet: Cidr;
  readonly paths: PathsToPeer;
}

/** The context of one user command that needs the cluster, and perhaps further parts of the agent. */
export interface Operation<Part extends keyof RunningAgent = never> {
  readonly agent: Pick<RunningAgent, 'cluster' | Part>;
  readonly replica: Replica;
  /** Aborts when the command times out. */
  readonly signal: AbortSignal;
}

export type AgentOperation = Operation<keyof RunningAgent>;

/** The state with every write that was acknowledged before this call. Throws TsflannelError (exit 4) without a quorum. */
export async function newestState({ replica, signal }: Operation): Promise<ClusterState> {
  await replica.readBarrier(signal);
  return localState(replica);
}

/**
 * Proposes a command and resolves with its result, which has to be of type `kind`. Throws TsflannelError for a refusal.
 */
export async function change<K extends CommandResultKind>(
  { replica, signal }: Pick<Operation, 'replica' | 'signal'>,
  proposal: Proposal,
  kind: K,
): Promise<CommandResult & { kind: K }> {
  const { result } = await replica.propose(proposal, signal).catch(async (error: unknown) => {
    throw await explainLevel(replica, proposal, error);
  });
  if (result.kind === 'refused') throw new TsflannelError(withNames(result.refusal, replica.state));
  if (!isKind(result, kind)) throw new TypeError(`a ${proposal.kind} gave ${result.kind}`);
  return result;
}

/** Puts names in place of node ids, because the state machine writes ids only and people know hosts by their names. */
function withNames(refusal: UserError, state: ClusterState | null): UserError {
  const text = refusal.text.replace(
    /\b[0-9a-f]{32}\b/g,
    (id) => state?.members.get(toNodeId(id))?.name ?? id,
  );
  return { ...refusal, text };
}

function isKind<K extends CommandResultKind>(
  result: CommandResult,
  kind: K,
): result is CommandResult & { kind: K } {
  return result.kind === kind;
}

/** Converts cluster time to this host's wall clock, as ISO 8601. For display only: no decision may depend on it. */
export function wallClock(time: ClusterTime, now: ClusterTime): string {
  return new Date(Date.now() + (time - now)).toISOString();
}
