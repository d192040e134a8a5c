/** The problem of hosts whose copies of the cluster state contradict each other. */
import { defineForRaft, list } from './definition.ts';
import { type Step, stepText, stepTraits } from './recovery-steps.ts';

/** What only one host's state has. */
export interface OwnChanges {
  readonly name: string;
  /** The changes as a list in words, which may be empty; null if the hosts could not compare their states. */
  readonly items: string | null;
  /** The tokens that are revoked on the host `name`, but still valid on the other host. */
  readonly revoked: readonly string[];
}

export interface Divergence {
  readonly own: OwnChanges;
  readonly other: OwnChanges;
  readonly isHalted: boolean;
  readonly step: Step;
}

const EXAMPLES: readonly Divergence[] = [
  {
    own: { name: 'db-1', items: 'network shop', revoked: [] },
    other: { name: 'db-2', items: '', revoked: [] },
    isHalted: true,
    step: { kind: 'recover', host: 'db-1', isLearner: true },
  },
  {
    own: { name: 'db-1', items: '', revoked: [] },
    other: { name: 'db-2', items: '', revoked: ['0123456789'] },
    isHalted: false,
    step: { kind: 'revoke', host: 'db-1', tokens: ['0123456789'], next: 'db-2' },
  },
];

export const HISTORY_DIVERGED = defineForRaft({
  title: 'Hosts have different cluster states',
  severity: 'error',
  check: 'D18',
  isolatesHost: true,
  explainedBy: ['newer-epoch'],
  examples: EXAMPLES,
  traits: ({ own, other, isHalted, step }) => ({
    hosts: [own.name, other.name].sort(),
    isCompared: own.items !== null && other.items !== null,
    isHalted,
    ...stepTraits(step),
  }),
  text: ({ own, other, isHalted }) => {
    // Sort by name, so that both hosts produce the same text and a report on all hosts shows it only once.
    const [first, second] = own.name < other.name ? [own, other] : [other, own];
    return [
      `${first.name} and ${second.name} have committed different changes, as happens when a voter goes back to a backup or a VM snapshot.`,
      lossText(first, second),
      ...revocationText(first, second),
      ...revocationText(second, first),
      ...(isHalted ? [haltedText(own.name)] : []),
    ].join(' ');
  },
  fix: ({ step }) => stepText(step),
});

export function haltedText(host: string): string {
  return `${host} keeps its routes, but applies no more changes.`;
}

function lossText(first: OwnChanges, second: OwnChanges): string {
  if (first.items === null || second.items === null)
    return `Recovering on ${first.name} loses the changes that only ${second.name} has, and the other way round.`;
  const nothing = 'no member, lease, network or setting';
  return `Recovering on ${first.name} loses ${second.items || nothing}. Recovering on ${second.name} loses ${first.items || nothing}.`;
}

function revocationText({ name, revoked }: OwnChanges, other: OwnChanges): readonly string[] {
  if (revoked.length === 0) return [];
  const tokens = revoked.length === 1 ? `token ${list(revoked)}` : `the tokens ${list(revoked)}`;
  return [`${other.name} has lost the revocation of ${tokens}, which ${name} has.`];
}
