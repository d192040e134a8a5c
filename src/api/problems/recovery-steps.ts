/**
 * The advice text for each step of cluster/recovery/recovery-plan.ts. Each begins with a command and the host to run
 * it on. Pure.
 */
import type { Traits } from '../status.ts';
import { commandWord } from './definition.ts';
import { LEARNER_TAKES_OVER } from './recovery-advice.ts';

/** The host from whose state the cluster starts again. */
export interface Survivor {
  readonly host: string;
  readonly isLearner: boolean;
}

export type Step =
  /** The host rejoins. `contact` is a member's address, for a host that may know none of the remaining members. */
  | { readonly kind: 'rejoin'; readonly host: string; readonly contact?: string }
  /** The host has missed a recovery. */
  | { readonly kind: 'join'; readonly host: string; readonly voter: string }
  /**
   * The host has missed so many CA replacements that only a token lets it verify the leader. `ifLost` is the host to
   * recover from if no voter is left; it is set if only learners report a leader.
   */
  | {
      readonly kind: 'join-with-new-ca';
      readonly host: string;
      readonly voter: string;
      readonly ifLost?: Survivor;
    }
  | ({ readonly kind: 'recover' } & Survivor)
  /**
   * The host may have the newest state, but has not responded. With `ask`, it is behind NAT or at an unknown address,
   * so the user has to check there. `ifLost` is the host to recover from instead; null if no other host has a state.
   */
  | { readonly kind: 'start' | 'ask'; readonly host: string; readonly ifLost: Survivor | null }
  /** This host must be purged and join as a new one: it is a clone of another host, or no longer a member. */
  | { readonly kind: 'start-over' }
  /** Tokens are valid on `host` that were revoked on `next`, which then rejoins. */
  | {
      readonly kind: 'revoke';
      readonly host: string;
      readonly tokens: readonly string[];
      readonly next: string;
      readonly contact?: string;
    }
  /** The voters around `host` can elect a leader, or the hosts have not compared their states yet. */
  | { readonly kind: 'wait'; readonly host: string; readonly until: 'quorum' | 'compared' };

const MANUAL = 'For other choices, see "Which state is kept" in docs/reference/restores.md.';

export function stepText(step: Step): string {
  if (step.kind === 'start-over')
    return 'Run "tsflannel down --purge" here, then the "tsflannel join" line that "tsflannel token create" prints on a voter. If another member has this host name, add "--name NEW-NAME".';
  const { host } = step;
  switch (step.kind) {
    case 'rejoin':
      return `Run ${rejoinOn(host, step.contact)}. It keeps its name and subnet, and its present state is kept as a backup.`;
    case 'join':
      return `Run the "tsflannel join" line on ${host} that "tsflannel token create" prints on ${step.voter}. The cluster was recovered without that host, which keeps its name; its present state is kept as a backup.`;
    case 'join-with-new-ca':
      return `Run the "tsflannel join" line on ${host} that "tsflannel token create" prints on ${step.voter}. The token identifies the new CA. The host keeps its name and subnet, and its present state is kept as a backup.${ifNoVoterText(step.ifLost)}`;
    case 'recover':
      return `Run ${recoveryOn(host)}, then the "tsflannel join" line that it prints on the other hosts.${caution(step)} ${MANUAL}`;
    case 'start':
      return `Run "systemctl start tsflannel" on ${host} ("tsflannel agent --detach" without systemd), whose state may be the newest. ${ifLostText(host, step.ifLost)}`;
    case 'ask':
      return `Run "tsflannel status" on ${host}, which cannot be asked from here. ${ifLostText(host, step.ifLost)}`;
    case 'revoke':
      return `Run "${step.tokens.map((id) => `tsflannel token rm ${commandWord(id, 'ID')}`).join('; ')}" on ${host}, then ${rejoinOn(step.next, step.contact)}.`;
    case 'wait':
      return step.until === 'quorum'
        ? `Run "tsflannel status --wait quorum" on ${host}, which may be electing a leader, then "tsflannel status" here again.`
        : `Run "tsflannel status" on ${host} again in a few seconds, when the hosts have compared their states.`;
  }
}

/** The traits of a problem whose advice is this step. */
export function stepTraits(step: Step): Traits {
  const survivor = step.kind === 'recover' ? step : 'ifLost' in step && step.ifLost;
  return survivor ? { recoverOn: { host: survivor.host, isLearner: survivor.isLearner } } : {};
}

function rejoinOn(host: string, contact: string | undefined): string {
  return `"tsflannel rejoin${contact === undefined ? '' : ` ${contact}`}" on ${host}`;
}

function recoveryOn(host: string): string {
  return `"tsflannel recover --force-new-cluster" on ${host}`;
}

function ifLostText(lost: string, survivor: Survivor | null): string {
  const condition = `If ${lost} is permanently lost, reinstalled or damaged`;
  if (survivor === null) return `${condition}, run "tsflannel snapshot restore FILE" with a backup instead.`;
  return `${condition}, ${recoveryInstead(survivor)}`;
}

function ifNoVoterText(survivor: Survivor | undefined): string {
  if (survivor === undefined) return '';
  return ` If no intact voter is left, ${recoveryInstead(survivor)} ${MANUAL}`;
}

function recoveryInstead(survivor: Survivor): string {
  return `run ${recoveryOn(survivor.host)} instead, then the "tsflannel join" line that it prints on the other hosts.${caution(survivor)}`;
}

function caution({ isLearner }: Survivor): string {
  return isLearner ? ` ${LEARNER_TAKES_OVER}` : '';
}
