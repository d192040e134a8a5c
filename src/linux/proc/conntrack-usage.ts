/** Reads how full the conntrack table of this network namespace is. That takes two counters, and no dump. */
import { readFileSync } from 'node:fs';

export interface ConntrackUsage {
  readonly entries: number;
  readonly limit: number;
}

/** The number of conntrack entries and their limit; null if conntrack is not loaded, or has no limit. */
export function readConntrackUsage(): ConntrackUsage | null {
  const read = (name: string): number => Number(readFileSync(`/proc/sys/net/netfilter/${name}`, 'utf8'));
  try {
    const limit = read('nf_conntrack_max');
    return limit > 0 ? { entries: read('nf_conntrack_count'), limit } : null;
  } catch {
    return null;
  }
}
