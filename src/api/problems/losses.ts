/** Describes the changes that would be lost if the user followed a problem's recovery advice. Pure. */
import { shortList } from '../../lib/errors.ts';
import { list } from './definition.ts';

/** Unverified changes that some hosts report, and that the kept host (whose state survives the recovery) lacks. */
export interface Loss {
  readonly hosts: readonly string[];
  /** The lost changes, such as `network shop` or `the other version of network shop`. */
  readonly items: readonly string[];
  /** The tokens that are revoked on those hosts, and valid on the kept one. */
  readonly revoked: readonly string[];
  /** What only the kept host has. Either those hosts have removed it, or the kept host has added it since. */
  readonly removed: readonly string[];
}

export interface Losses {
  /** The name of the host whose state is kept. */
  readonly kept: string;
  readonly losses: readonly Loss[];
}

/** The most reports that a message lists, and the most items of each report. */
export interface LossLimits {
  readonly reports: number;
  readonly items: number;
}

const IN_STATUS: LossLimits = { reports: 3, items: 20 };

export const LOSSES_EXAMPLE: Losses = {
  kept: 'db-2',
  losses: [{ hosts: ['web-1'], items: ['the other version of network shop'], revoked: [], removed: [] }],
};

/** The sentences that name the lost changes; empty if nothing is lost. */
export function lossText({ kept, losses }: Losses, limits: LossLimits = IN_STATUS): string {
  if (losses.length === 0) return '';

  const named = losses.slice(0, limits.reports).flatMap((loss) => sentencesOf(loss, kept, limits.items));
  const others = losses.slice(limits.reports).flatMap(({ hosts }) => hosts);
  const more = others.length === 0 ? [] : [`Further changes are reported by ${list(others)}.`];
  const remedy = `Note the changes that you want to repeat on ${kept}.`;
  return [...named, ...more, remedy].join(' ');
}

/** Appends the losses to the text of a problem, so that they are read before its command. */
export function withLosses(text: string, losses: Losses | null | undefined): string {
  return losses == null ? text : `${text} ${lossText(losses)}`.trimEnd();
}

function sentencesOf({ hosts, items, revoked, removed }: Loss, kept: string, max: number): readonly string[] {
  const isOne = hosts.length === 1;
  const subject = `${isOne ? 'host' : 'the hosts'} ${list(hosts)}`;
  const revocations = revoked.map((id) => `the revocation of token ${id}`);
  // Items and revocations are truncated separately, so that a long list of leases cannot hide a revocation.
  const changes = [items, revocations].filter((kind) => kind.length > 0).map((kind) => shortList(kind, max));

  const keeping = `Keeping the state of ${kept}`;
  const lost = `${keeping} loses changes that ${subject} ${isOne ? 'reports' : 'report'} (unverified): ${changes.join(', ')}.`;
  const back = `${changes.length === 0 ? keeping : 'It also'} retains what ${subject} may have removed: ${shortList(removed, max)}.`;
  return [...(changes.length === 0 ? [] : [lost]), ...(removed.length === 0 ? [] : [back])];
}
