/** The problems of hosts that cannot take part in the cluster, as after a restore. The fix is a recovery step. */
import { defineForRaft } from './definition.ts';
import { LOSSES_EXAMPLE, type Losses, withLosses } from './losses.ts';
import { type Step, stepText, stepTraits } from './recovery-steps.ts';

export interface OutsideHost {
  readonly name: string;
  readonly step: Step;
  /** The hosts whose absence the problem explains. */
  readonly affected: readonly string[];
}

export interface HostWithDiskFault extends OutsideHost {
  readonly isVoter: boolean;
  /** The changes that the recovery step discards. */
  readonly losses?: Losses | null;
}

const JOIN = { kind: 'join', host: 'db-1', voter: 'db-2' } as Step;
const JOIN_WITH_NEW_CA = { kind: 'join-with-new-ca', host: 'db-1', voter: 'a voter' } as Step;
const RECOVER: Step = { kind: 'recover', host: 'db-2', isLearner: false };
const START: Step = { kind: 'start', host: 'db-3', ifLost: { host: 'db-2', isLearner: false } };

function exampleHost(step: Step, losses: Losses | null = null): HostWithDiskFault {
  return { name: 'db-1', isVoter: true, step, affected: ['db-1'], losses };
}

/** The problems that say why another host's agent is missing. They replace the advice to start it. */
export const OUTSIDE_HOSTS = [
  'peer-rolled-back',
  'peer-database-damaged',
  'peer-in-older-epoch',
  'peer-ca-outdated',
] as const;

export const RESTORED_HOST_PROBLEMS = {
  'newer-epoch': defineForRaft({
    title: 'Cluster was recovered without this host',
    severity: 'error',
    check: 'D18',
    isolatesHost: true,
    examples: [{ name: 'db-2', theirs: 2, ours: 1, step: JOIN }],
    text: ({ name, theirs, ours }) =>
      theirs === ours
        ? `The cluster was recovered without this host: ${name} is in a later epoch with the same number, ${ours}.`
        : `The cluster was recovered without this host: ${name} is in epoch ${theirs}, this host is in epoch ${ours}.`,
    traits: ({ step }) => stepTraits(step),
    fix: ({ step }) => stepText(step),
  }),
  'peer-in-older-epoch': defineForRaft({
    title: 'Another host went back to before a recovery',
    severity: 'error',
    check: 'D18',
    explainedBy: ['newer-epoch'],
    examples: [{ name: 'db-1', step: JOIN, affected: ['db-1'] }] as readonly OutsideHost[],
    peers: ({ affected }) => affected,
    text: ({ name }) =>
      `Host ${name} runs with data from before the cluster was recovered, as happens when it goes back to a VM snapshot.`,
    traits: ({ step }) => stepTraits(step),
    fix: ({ step }) => stepText(step),
  }),
  // Not declared as a cause of `no-quorum`: any host can present an unknown CA, and that must not hide the advice for a
  // missing quorum.
  'ca-outdated': defineForRaft({
    title: 'Host has missed too many CA replacements',
    severity: 'error',
    check: 'D18',
    isolatesHost: true,
    explainedBy: ['newer-epoch', 'history-diverged'],
    examples: [{ step: JOIN_WITH_NEW_CA }],
    text: () =>
      'This host seems to have missed too many replacements of the CA. It cannot verify the present voters, and no voter that it knows can vouch for them.',
    traits: ({ step }) => stepTraits(step),
    fix: ({ step }) => stepText(step),
  }),
  'peer-ca-outdated': defineForRaft({
    title: 'Another host has missed too many CA replacements',
    severity: ({ isVoter }) => (isVoter ? 'error' : 'warning'),
    check: 'D18',
    explainedBy: ['newer-epoch', 'history-diverged'],
    examples: [exampleHost(JOIN_WITH_NEW_CA)],
    peers: ({ affected }) => affected,
    text: ({ name }) =>
      `Host ${name} is running, but cannot verify the leader, because it has missed too many replacements of the CA.`,
    traits: ({ step }) => stepTraits(step),
    fix: ({ step }) => stepText(step),
  }),
  'peer-rolled-back': defineForRaft({
    title: 'Another host was rolled back',
    severity: ({ isVoter }) => (isVoter ? 'error' : 'warning'),
    check: 'D18',
    explainedBy: ['newer-epoch', 'history-diverged', 'peer-ca-outdated'],
    examples: [
      exampleHost({ kind: 'rejoin', host: 'db-1' }),
      exampleHost(START),
      exampleHost(RECOVER, LOSSES_EXAMPLE),
    ],
    peers: ({ affected }) => affected,
    text: ({ name, losses }) =>
      withLosses(
        `Host ${name} was rolled back: its data directory lacks writes that it has acknowledged, as after a restore from a backup or a VM snapshot.`,
        losses,
      ),
    traits: ({ step }) => stepTraits(step),
    fix: ({ step }) => stepText(step),
  }),
  'peer-database-damaged': defineForRaft({
    title: "Another host's Raft database is damaged",
    severity: ({ isVoter }) => (isVoter ? 'error' : 'warning'),
    check: 'D18',
    explainedBy: ['newer-epoch', 'history-diverged'],
    examples: [exampleHost(RECOVER)],
    peers: ({ affected }) => affected,
    text: ({ name, losses }) =>
      withLosses(`The database of ${name} is damaged, and that host cannot rejoin by itself.`, losses),
    traits: ({ step }) => stepTraits(step),
    fix: ({ step }) => stepText(step),
  }),
};
