/** Suggests `--allow-to` lists that would allow the traffic that `--egress` has denied. Pure. */

import { groupBy } from '../lib/collections/group-by.ts';
import { cidrContains, toCidr } from '../lib/net/cidr.ts';
import type { Applications, EgressDenial } from './applications.ts';

const LINK_LOCAL = toCidr('169.254.0.0/16');

export interface EgressSuggestion {
  readonly network: string;
  /** The new value of `--allow-to`. It is the whole list, because the option replaces the old one. */
  readonly allowTo: readonly string[];
  /** The entries of `allowTo` that are new. */
  readonly added: readonly string[];
}

export function suggestExceptions(
  denials: readonly EgressDenial[],
  { egressExceptions = [] }: Pick<Applications, 'egressExceptions'>,
): readonly EgressSuggestion[] {
  return egressExceptions.flatMap(({ network, allowTo }) => {
    const own = denials.filter((denial) => denial.network === network);
    if (own.length === 0) return [];
    const byEntry = [...groupBy(own, ({ missingEntry }) => missingEntry)];
    const needed = byEntry.filter(([, same]) => objectionTo(same) === null);
    const added = needed.map(([entry]) => entry).sort();
    return { network, allowTo: [...new Set([...allowTo, ...added])], added };
  });
}

/** Why it is risky or useless to add the `--allow-to` entry that these denials lack; null if there is no objection. */
export function objectionTo(denials: readonly [EgressDenial, ...EgressDenial[]]): string | null {
  const [{ to, missingEntry }] = denials;
  // The SDKs of clouds try the metadata service by default, also in applications that do not need it.
  if (cidrContains(LINK_LOCAL, to)) return "may be a cloud's metadata service, which hands out credentials";
  // Docker blocks traffic between its networks, so the entry would work only with another gateway mode or a custom
  // firewall rule.
  if (denials.some(({ toContainer }) => toContainer))
    return 'a container on another network, which Docker closes by default; put it on a network with the client';
  return missingEntry.includes(':') ? null : 'would open all ports, for a ping or SCTP';
}

export function allowToCommand(network: string, allowTo: readonly string[]): string {
  return `tsflannel network update ${network} --allow-to ${allowTo.join(',')}`;
}
