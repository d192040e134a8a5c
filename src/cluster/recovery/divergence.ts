/**
 * Describes how two hosts' Raft histories differ, from what each host says of itself, and finds the recovery plan. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { OwnChanges } from '../../api/problems/history.ts';
import type { Problem } from '../../api/status.ts';
import { DEFAULT_PORT } from '../../config/limits.ts';
import { formatAddress } from '../../config/user-input.ts';
import type { HistorySide } from '../rpc/history-protocol.ts';
import { ownClaimCounts } from '../trust/rules.ts';
import { recoveryPlan, type Side } from './recovery-plan.ts';

export interface Party extends OwnChanges, HistorySide {}

export interface Comparison {
  readonly own: Party;
  readonly other: Party;
  /** True if this host is a learner that must never vote, as after a join with a binding token. */
  readonly isBound: boolean;
  readonly isHalted: boolean;
}

export function divergenceProblem({ own, other, isBound, isHalted }: Comparison): Problem {
  const isTrusted = ownClaimCounts({ isLearner: own.isLearner, isBound }, other);
  // The other host is always trusted: a divergence is recorded only if trust/rules.ts lets this host act on its
  // statements.
  const step = recoveryPlan({ kind: 'diverged', sides: [sideOf(own, isTrusted), sideOf(other, true)] });
  return problem('history-diverged', { own, other, isHalted, step });
}

/**
 * The problem that a host reports after it was halted by contact with a leader whose history differs. It stands until
 * the host has compared its state with the leader's.
 */
export function pendingProblem(own: string, leader: string): Problem {
  return problem('history-diverged', {
    own: { name: own, items: null, revoked: [] },
    other: { name: leader, items: null, revoked: [] },
    isHalted: true,
    step: { kind: 'wait', host: own, until: 'compared' },
  });
}

function sideOf({ endpoint, items, ...told }: Party, isTrusted: boolean): Side {
  return { ...told, isTrusted, address: addressOf(endpoint), hasOwnChanges: items !== '' };
}

function addressOf(endpoint: Party['endpoint']): string | null {
  if (endpoint === undefined) return null;
  return endpoint.port === DEFAULT_PORT ? endpoint.ip : formatAddress(endpoint.ip, endpoint.port);
}
