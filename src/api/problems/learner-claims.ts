/** The problem of a learner that contradicts this host. Learners are not trusted, so the claim is only reported. */
import { commandWord, defineForRaft, list } from './definition.ts';
import { type Losses, withLosses } from './losses.ts';
import { LEARNER_TAKES_OVER } from './recovery-advice.ts';
import { stepText } from './recovery-steps.ts';
import { OUTSIDE_HOSTS } from './restored-hosts.ts';

interface Wording {
  /** Completes "Learner NAME claims that". */
  readonly claim: string;
  /** What to do if the claim is true. */
  readonly ifTrue: (name: string) => string;
}

function afterRollback(name: string): string {
  return `If the voters went back to backups or VM snapshots, only ${name} has the later changes. To keep those, stop its agent, run "tsflannel recover --force-new-cluster" there instead, and join the other hosts as it says. ${LEARNER_TAKES_OVER}`;
}

const CLAIMS = {
  rollback: { claim: 'the data directory of this host was rolled back', ifTrue: afterRollback },
  history: { claim: 'the cluster has committed other changes than this host has', ifTrue: afterRollback },
  removal: { claim: 'this host is not a member', ifTrue: afterRollback },
  copy: {
    claim: 'this host is a copy of one that is still running',
    ifTrue: () =>
      'If this host is a clone, run "tsflannel down --purge" here instead, and join it as a new host.',
  },
  'newer-epoch': {
    claim: 'the cluster was recovered without this host',
    ifTrue: () =>
      'If you have recovered the cluster, stop this agent instead, and join again with the command that "tsflannel token create" prints on a voter of the new epoch.',
  },
  leadership: {
    claim: 'it is the leader, but does not prove that with the CA key',
    ifTrue: (name) =>
      `If ${name} became a voter while this host was offline, open its agent's port to this host instead, and follow "tsflannel status" there.`,
  },
  term: { claim: 'the cluster is in a much later Raft term, so it follows no leader', ifTrue: () => '' },
} as const satisfies Record<string, Wording>;

export type ClaimKind = keyof typeof CLAIMS;

/** The kinds of claim which suggest that the learner has changes that the voters have lost. */
export const CLAIMS_OF_CHANGES: readonly ClaimKind[] = ['rollback', 'history', 'removal'];

/**
 * The advice for an only voter that may be a clone. With no other voter to reject it, a clone keeps running, while the
 * learner rejoins the original.
 */
const IF_CLONE = 'If this host is a clone and its original runs, run "tsflannel down --purge" here instead.';

export interface LearnerClaim {
  readonly kind: ClaimKind;
  readonly names: readonly string[];
  /** Whether the cluster has a leader, which both `rejoin` and `member rm` need. */
  readonly hasLeader: boolean;
  readonly isOnlyVoter?: boolean;
  /** What a rejoin of these learners discards. */
  readonly losses?: Losses | null;
}

export const LEARNER_CLAIM = defineForRaft({
  title: 'Learner contradicts this host',
  severity: 'error',
  check: 'D18',
  explainedBy: ['history-diverged', 'newer-epoch', 'removed', ...OUTSIDE_HOSTS],
  examples: (Object.keys(CLAIMS) as ClaimKind[]).map(
    (kind): LearnerClaim => ({ kind, names: ['web-1'], hasLeader: true }),
  ),
  peers: ({ names }) => names,
  text: ({ kind, names, losses }) =>
    withLosses(
      `${names.length === 1 ? `Learner ${list(names)} claims` : `The learners ${list(names)} claim`} that ${CLAIMS[kind].claim}. This host does not act on a learner's word.`,
      losses,
    ),
  fix: ({ kind, names: [name = ''], hasLeader, isOnlyVoter }) => {
    const removal = `"tsflannel member rm ${commandWord(name, 'LEARNER')}" on a voter`;
    const ifFalse =
      kind === 'newer-epoch'
        ? `If ${name} is wrong, run ${removal}.`
        : `${stepText({ kind: 'rejoin', host: name })} If it is faulty, run ${removal} instead.`;
    const first = hasLeader ? ifFalse : `Get the cluster a leader first; the next step needs one. ${ifFalse}`;
    const ifClone = isOnlyVoter && CLAIMS_OF_CHANGES.includes(kind) ? IF_CLONE : '';
    return [first, ifClone, CLAIMS[kind].ifTrue(name)].filter((part) => part !== '').join(' ');
  },
});
