/** The part of `tsflannel why` that follows from the addresses alone: which named networks they are in. Pure. */
import { NETWORK_CAUSES } from '../../api/problems/network-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import type { NetworkOnHost } from '../../dataplane/networks/host-networks.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';

export interface NetworkQuestion {
  readonly host: string;
  readonly ip: Ip;
  /** The sending container on this host; null for any container of the destination's network. */
  readonly from: Ip | null;
  /** Whether `ip` is in the shared network. */
  readonly isInDefault: boolean;
}

export function networkAt(networks: readonly NetworkOnHost[], ip: Ip | null): NetworkOnHost | undefined {
  return networks.find(({ network }) => ip !== null && cidrContains(network.range, ip));
}

/** Why named networks keep these addresses apart; null if they do not. */
export function separation(
  networks: readonly NetworkOnHost[],
  { host, ip, from, isInDefault }: NetworkQuestion,
): Conclusion | null {
  const [source, target] = [networkAt(networks, from)?.network, networkAt(networks, ip)];
  if (from !== null && source !== target?.network) {
    if (target !== undefined || isInDefault)
      return NETWORK_CAUSES.isolated(from, source?.name ?? null, ip, target?.network.name ?? null);
    if (source?.internal) return NETWORK_CAUSES.internal(from, source.name, ip);
  }
  if (target === undefined || target.state === 'isolated') return null;
  return NETWORK_CAUSES.unavailable(host, target.network.name);
}
