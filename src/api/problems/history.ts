/** The problem of hosts whose copies of the cluster state contradict each other. */
import { defineForRaft } from './definition.ts';
import { LEARNER_TAKES_OVER } from './recovery-advice.ts';

/** What only this host's state has, and what only the other host's has. Each is a list in words, and may be empty. */
export interface Losses {
  readonly onlyHere: string;
  readonly onlyThere: string;
}

export interface Divergence {
  readonly own: string;
  readonly other: string;
  /** Null if the other host does not respond, or is too old to list its state. */
  readonly losses: Losses | null;
  readonly isHalted: boolean;
}

const EXAMPLES: readonly Divergence[] = [
  { own: 'db-1', other: 'db-2', losses: { onlyHere: 'network shop', onlyThere: '' }, isHalted: false },
  { own: 'db-1', other: 'db-2', losses: null, isHalted: true },
];

export const HISTORY_DIVERGED = defineForRaft({
  title: 'Hosts have different cluster states',
  severity: 'error',
  check: 'D18',
  isolatesHost: true,
  explainedBy: ['newer-epoch'],
  examples: EXAMPLES,
  text: (facts) =>
    `${facts.own} and ${facts.other} have committed different changes, as happens when a voter goes back to a VM snapshot. ${lossText(facts)}${facts.isHalted ? ` ${facts.own} keeps its routes, but applies no more changes.` : ''}`,
  fix: () =>
    `Choose the host whose state you keep. Stop its agent, run "tsflannel recover --force-new-cluster" there, and join the other hosts as it says. ${LEARNER_TAKES_OVER} If the chosen state lists the other host as a member, and has a quorum without it, "tsflannel rejoin" on that host is enough. The discarded state is kept as a backup.`,
});

function lossText({ own, other, losses }: Divergence): string {
  if (losses === null)
    return `Recovering on ${own} loses the changes that only ${other} has, and the other way round.`;
  const nothing = 'no member, lease, network or setting';
  return `Recovering on ${own} loses ${losses.onlyThere || nothing}. Recovering on ${other} loses ${losses.onlyHere || nothing}.`;
}
