/** Reports what learners have claimed and this host has not obeyed, for as long as each claim stands. */
import type { ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { ClaimKind } from '../../api/problems/learner-claims.ts';
import type { Problem } from '../../api/status.ts';
import type { Log } from '../../lib/log.ts';

/**
 * How long a claim is shown after it was last made, unless it is withdrawn. That of a rollback stays: this host's further
 * writes end the refusals, but bring back no lost change.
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
  /** The name of a host that is still a learner under this replica id; otherwise undefined, which ends its claims. */
  readonly learnerName: (replica: ReplicaId) => string | undefined;
  readonly hasLeader: () => boolean;
  readonly log: Log;
}

export class Claims {
  readonly #options: ClaimsOptions;
  /** When each learner has last made each claim. */
  readonly #made = new Map<ClaimKind, Map<ReplicaId, number>>();

  constructor(options: ClaimsOptions) {
    this.#options = options;
  }

  get problems(): readonly Problem[] {
    return [...this.#made.keys()].flatMap((kind) => {
      const names = this.#claimants(kind);
      return names.length === 0
        ? []
        : problem('learner-claim', { kind, names, hasLeader: this.#options.hasLeader() });
    });
  }

  note(kind: ClaimKind, learner: ReplicaId): void {
    const { learnerName, hasLeader, log } = this.#options;
    const name = learnerName(learner);
    if (name === undefined) return;
    const made = this.#made.get(kind) ?? new Map<ReplicaId, number>();
    const isNew = !made.has(learner);
    if (isNew) this.#forgetEnded(kind);
    this.#made.set(kind, made.set(learner, performance.now()));
    if (!isNew) return;
    const { text, fix } = problem('learner-claim', { kind, names: [name], hasLeader: hasLeader() });
    log.error('learner-claim', text, { fix });
  }

  has(kind: ClaimKind, learner: ReplicaId): boolean {
    return this.#made.get(kind)?.has(learner) === true;
  }

  /** Ends one learner's claim or, by default, that of all. */
  withdraw(kind: ClaimKind, learner?: ReplicaId): void {
    if (learner === undefined) this.#made.delete(kind);
    else this.#made.get(kind)?.delete(learner);
  }

  #claimants(kind: ClaimKind): readonly string[] {
    this.#forgetEnded(kind);
    const learners = [...(this.#made.get(kind)?.keys() ?? [])];
    return learners.flatMap((learner) => this.#options.learnerName(learner) ?? []).sort();
  }

  #forgetEnded(kind: ClaimKind): void {
    for (const [learner, atMs] of this.#made.get(kind) ?? []) {
      const hasExpired = performance.now() - atMs >= SHOWN_MS[kind];
      if (hasExpired || this.#options.learnerName(learner) === undefined) this.withdraw(kind, learner);
    }
  }
}
