/**
 * Reports the claims that learners make about this host, such as that it was rolled back or removed, until
 * each is withdrawn or expires. This host does not act on them (rules.ts).
 */

import type { ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import { CLAIMS_OF_CHANGES, type ClaimKind, type LearnerClaim } from '../../api/problems/learner-claims.ts';
import type { Losses } from '../../api/problems/losses.ts';
import type { Problem } from '../../api/status.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { NodeId } from '../state/members/node-id.ts';

/**
 * How long a claim is shown after it was last made, unless it is withdrawn. A rollback claim never expires:
 * once this host has written enough new entries the learner stops repeating the claim, but the changes are
 * still lost.
 */
const SHOWN_MS: Readonly<Record<ClaimKind, number>> = {
  rollback: Number.POSITIVE_INFINITY,
  removal: Number.POSITIVE_INFINITY,
  history: Number.POSITIVE_INFINITY,
  'newer-epoch': Number.POSITIVE_INFINITY,
  copy: 3_600_000,
  leadership: 120_000,
  term: 15_000,
};

export interface ClaimsOptions {
  /**
   * The name of the learner with this replica id. Undefined if it is no longer a learner, which ends its
   * claims.
   */
  readonly learnerName: (replica: ReplicaId) => string | undefined;
  /** The host that has this replica id; undefined without a member record. */
  readonly ownerOf: (replica: ReplicaId) => NodeId | undefined;
  readonly hasLeader: () => boolean;
  readonly isOnlyVoter: () => boolean;
  readonly log: Log;
}

/** Finds out more about the learners that make claims. */
export interface ClaimExaminer {
  /** Called when a learner makes a new claim. */
  onClaim(learner: ReplicaId): void;
  /** The settings that these learners report, and that this host lacks. */
  lossesOf(learners: readonly ReplicaId[]): Losses | null;
}

interface Claim {
  /** When the claim was last made. */
  readonly atMs: number;
  /**
   * The host that had the replica id when the claim was made. Voters that were restored from a backup may
   * give that id to another host, which must not inherit the claim.
   */
  readonly owner: NodeId | undefined;
}

export class Claims {
  examiner: ClaimExaminer | null = null;
  readonly #options: ClaimsOptions;
  readonly #made = new Map<ClaimKind, Map<ReplicaId, Claim>>();

  constructor(options: ClaimsOptions) {
    this.#options = options;
  }

  get problems(): readonly Problem[] {
    return [...this.#made.keys()].flatMap((kind) => {
      const learners = this.claimants(kind);
      if (learners.length === 0) return [];

      const names = learners.flatMap((learner) => this.#options.learnerName(learner) ?? []).sort();
      const losses = CLAIMS_OF_CHANGES.includes(kind) ? (this.examiner?.lossesOf(learners) ?? null) : null;
      return problem('learner-claim', { kind, names, ...this.#ownStatus(), losses });
    });
  }

  note(kind: ClaimKind, learner: ReplicaId): void {
    const { learnerName, ownerOf, log } = this.#options;
    const name = learnerName(learner);
    if (name === undefined) return;
    const made = this.#made.get(kind) ?? new Map<ReplicaId, Claim>();
    const isNew = !this.has(kind, learner);
    if (isNew) this.#forgetEnded(kind);
    this.#made.set(kind, made.set(learner, { atMs: performance.now(), owner: ownerOf(learner) }));
    if (!isNew) return;
    const { text, fix } = problem('learner-claim', { kind, names: [name], ...this.#ownStatus() });
    log.error('learner-claim', text, { fix });
    this.examiner?.onClaim(learner);
  }

  has(kind: ClaimKind, learner: ReplicaId): boolean {
    const claim = this.#made.get(kind)?.get(learner);
    return claim !== undefined && claim.owner === this.#options.ownerOf(learner);
  }

  /** Ends one learner's claim of this kind or, by default, those of all learners. */
  withdraw(kind: ClaimKind, learner?: ReplicaId): void {
    if (learner === undefined) this.#made.delete(kind);
    else this.#made.get(kind)?.delete(learner);
  }

  /** The learners that currently make a claim of this kind. */
  claimants(kind: ClaimKind): readonly ReplicaId[] {
    this.#forgetEnded(kind);
    return [...(this.#made.get(kind)?.keys() ?? [])];
  }

  #ownStatus(): Pick<LearnerClaim, 'hasLeader' | 'isOnlyVoter'> {
    return { hasLeader: this.#options.hasLeader(), isOnlyVoter: this.#options.isOnlyVoter() };
  }

  #forgetEnded(kind: ClaimKind): void {
    for (const [learner, { atMs }] of this.#made.get(kind) ?? []) {
      const hasExpired = performance.now() - atMs >= SHOWN_MS[kind];
      const isClaimantGone = !this.has(kind, learner) || this.#options.learnerName(learner) === undefined;
      if (hasExpired || isClaimantGone) this.withdraw(kind, learner);
    }
  }
}
