/** Decides when a conntrack table counts as full, or nearly so. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { PeerFault } from '../../api/problems/peer-fault.ts';
import type { Problem } from '../../api/status.ts';
import type { HostView } from '../../api/why.ts';
import type { ConntrackUsage } from '../../linux/proc/conntrack-usage.ts';

/**
 * The share of the limit from which a table counts as full. One that overflows stays just below its limit,
 * because entries keep expiring.
 */
const FULL_SHARE = 0.98;
const WARNING_SHARE = 0.8;

function isConntrackFull({ entries, limit }: ConntrackUsage): boolean {
  return entries >= limit * FULL_SHARE;
}

export function isConntrackNearlyFull({ entries, limit }: ConntrackUsage): boolean {
  return entries >= limit * WARNING_SHARE;
}

export function conntrackProblems(usage: ConntrackUsage | null): readonly Problem[] {
  if (usage === null || !isConntrackNearlyFull(usage)) return [];
  const { limit } = usage;
  if (isConntrackFull(usage)) return [problem('conntrack-full', { limit })];
  return [problem('conntrack-nearly-full', { limit, percent: WARNING_SHARE * 100 })];
}

/** The `conntrack-full` fault for an examined host; null unless its table is known to be full. */
export function conntrackFault(view: HostView | null): Extract<PeerFault, { kind: 'conntrack-full' }> | null {
  if (view?.conntrack === undefined || !isConntrackFull(view.conntrack)) return null;
  return { kind: 'conntrack-full', host: view.host, limit: view.conntrack.limit };
}
