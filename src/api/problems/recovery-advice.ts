/** The advice for a cluster that has lost its quorum or a database. Pure. */
import { shellWord } from '../../lib/text/shell-word.ts';
import type { Traits } from '../status.ts';

/**
 * The warning for advice to recover on a host that is, or may be, a learner. The host must be trusted because it
 * creates the new CA, and because a learner's copy of the state is unverified.
 */
export const LEARNER_TAKES_OVER =
  'Recovering on a learner hands it the cluster, so choose only a host that you trust.';

/** The steps of a recovery, to complete a sentence such as "If the voters are lost, ". */
export const RECOVERY_STEPS: string = `stop the agent on the most up-to-date intact host, run "tsflannel recover --force-new-cluster" there, and run the "tsflannel join" command that it prints on the other hosts. To compare hosts first, add --dry-run. ${LEARNER_TAKES_OVER}`;

export const IF_VOTERS_ARE_LOST: string = `If most voters are permanently lost, reinstalled or damaged, ${RECOVERY_STEPS}`;

/** Where else the state of the cluster may be found. */
export interface OtherCopies {
  /** Whether the cluster may have other hosts; false if this host is known to be the only one. */
  readonly hasPeers: boolean;
  readonly backup: { readonly path: string; readonly savedAt: string } | null;
}

export interface DatabaseDamage extends OtherCopies {
  readonly damage: string;
  readonly isOnlyVoter: boolean;
  /** The recovery plan, if the hosts that respond show that this one cannot rejoin by itself. */
  readonly recoveryPlan: { readonly text: string; readonly traits: Traits } | null;
  /** Why the cluster has not given this host a new replica. With `isFinal`, the user has to act. */
  readonly obstacle: { readonly text: string; readonly isFinal: boolean } | null;
}

export function damageAdvice({
  isOnlyVoter,
  obstacle,
  recoveryPlan,
  hasPeers,
  backup,
}: DatabaseDamage): string {
  const restore = restoreStep(backup);
  if (recoveryPlan !== null)
    return `${recoveryPlan.text} Containers stay connected.${isOnlyVoter ? ` To do without the other hosts' copies, ${restore}` : ''}`;
  if (isOnlyVoter) {
    const restart = 'Containers stay connected. If the disk failed only temporarily, restart the agent.';
    if (!hasPeers) return `${restart} Otherwise ${restore}`;
    return `${restart} This host was the only voter. If no other host is intact, ${restore} Otherwise ${RECOVERY_STEPS}`;
  }
  if (obstacle?.isFinal) return `Containers stay connected. ${obstacle.text}`;
  return [
    'Containers stay connected, and the host rejoins automatically once it reaches a leader.',
    ...(obstacle === null ? [] : [obstacle.text]),
    IF_VOTERS_ARE_LOST,
    `If no host is intact, ${restore}`,
  ].join(' ');
}

function restoreStep(backup: OtherCopies['backup']): string {
  if (backup === null)
    return 'stop the agent and run "tsflannel snapshot restore FILE" with a backup; if there is none, start over with "tsflannel down --purge" and "tsflannel init".';
  const { path, savedAt } = backup;
  return `stop the agent and run "tsflannel snapshot restore ${shellWord(path)}", which returns to this host's newest backup, saved at ${savedAt}.`;
}
