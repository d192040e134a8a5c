/** The conclusions of `tsflannel why` that differ for an address of a named network. Pure. */
import { CAUSES, works } from '../../api/problems/conclusions.ts';
import {
  HOST_ACCESS_WARNING,
  NETWORK_CAUSES,
  NETWORK_INCONCLUSIVE,
} from '../../api/problems/network-conclusions.ts';
import type { Conclusion, WhyObservations } from '../../api/why.ts';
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

/**
 * Extends a conclusion about this host's containers to its own programs, which need host access to a named network.
 * `command` is the command that grants this access; null if the host has it.
 */
export function forHost(
  { ip, ping, port }: WhyObservations,
  conclusion: Conclusion,
  network: string,
  command: string | null,
): Conclusion {
  if (conclusion.kind !== 'works' && conclusion.code !== 'no-bridge-here') return conclusion;
  if (command !== null)
    return {
      ...conclusion,
      text: `${conclusion.text} Programs of this host need host access to reach it: ${command}. ${HOST_ACCESS_WARNING}`,
    };
  if (conclusion.kind === 'works') return conclusion;
  const isReached = port === undefined ? ping?.answered : port.state === 'open';
  return isReached
    ? works('works', `${ip} responds, and this host has access to network ${network}.`)
    : NETWORK_INCONCLUSIVE.noResponse(ip);
}

/** The conclusion about an address in this host's part of a named network. */
export function concludeInSlice({ host, ip, ping, port }: WhyObservations, network: string): Conclusion {
  const where = `${ip} is on network ${network} on this host`;
  if (port?.state === 'open')
    return works('local', `${where}, and accepts connections to TCP port ${port.number}.`);
  if (port?.state === 'closed') return CAUSES.portClosed(host, ip, port.number);
  if (!ping?.answered) return NETWORK_INCONCLUSIVE.noReply(host, ip, network);
  return port
    ? CAUSES.portFiltered(host, ip, port.number)
    : works('local', `${where}, and replies to pings.`);
}
