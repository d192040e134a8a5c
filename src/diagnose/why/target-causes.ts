/** The conclusions of `why` for targets that are no containers: hosts, and multicast groups. Pure. */
import { cause } from '../../api/problems/conclusions.ts';
import { commandWord } from '../../api/problems/definition.ts';
import type { Conclusion } from '../../api/why.ts';
import { type Cidr, cidrContains, toCidr } from '../../lib/net/cidr.ts';
import { parseIp } from '../../lib/net/ip.ts';
import { hostAbsence } from '../connections/absent-hosts.ts';
import { clusterNetworkOf, usesHostNetwork } from '../connections/separation.ts';
import type { GatheredFacts } from './gathered-facts.ts';

const GROUP_RANGES: readonly Cidr[] = ['224.0.0.0/4', '255.255.255.255/32', 'ff00::/8'].map(toCidr);

/** Whether the target is a multicast address, or the broadcast address. */
export function isGroupAddress(target: string): boolean {
  const ip = parseIp(target);
  return ip !== undefined && GROUP_RANGES.some((range) => cidrContains(range, ip));
}

export function multicast({ target }: GatheredFacts): Conclusion | null {
  if (!isGroupAddress(target)) return null;
  return cause(
    'outside',
    `tsflannel carries no multicast or broadcast between hosts, so packets to ${target} reach no container on another host.`,
    'Give the program its peers by name; on a named network, tasks.NAME lists all replicas. Or run them on one host, on a network without a policy.',
  );
}

/**
 * The conclusion that the target host is not responding, or null. An unreachable agent is not enough evidence, because
 * a host whose agent has stopped still serves its ports.
 */
export function absentHost({ index, targetHost, answer }: GatheredFacts): Conclusion | null {
  const host = index.unreachableHost(targetHost);
  if (host === undefined) return null;
  const { path, ping, port } = answer?.facts ?? {};
  // Keep a cause that was found by examining the paths to the host, because it is more precise.
  if (path && answer?.conclusion.kind === 'cause') return null;
  if (ping?.answered || port?.state === 'open' || port?.state === 'closed') return null;
  return host.offline || ping?.answered === false ? hostAbsence(host) : null;
}

/**
 * The conclusion for a host's name that DNS withholds. The agent's own conclusion is about the host's container subnet,
 * which the client never meant to reach.
 */
export function unresolvedHost({ target, targetHost, answer }: GatheredFacts): Conclusion | null {
  if (targetHost === undefined || answer?.facts.lookup?.addresses.length !== 0) return null;
  if (answer.conclusion.code !== 'networks-isolated') return null;
  return cause(
    'name-unresolved',
    `The client gets no address for ${target}. A host's name resolves only while a path leads to that host.`,
    `Run "tsflannel why ${commandWord(targetHost, 'HOST')}" on ${answer.facts.host}, or use the host's address.`,
  );
}

/**
 * The conclusion for a host's name if the client has only networks that are local to its host. Such a client gets no
 * short names, and full names only where its queries pass the agent, so the advice is an address.
 */
export function hostForLocalClient({ target, targetHost, client, answer }: GatheredFacts): Conclusion | null {
  if (targetHost === undefined || client === undefined || answer === null) return null;
  const isOnlyLocal = client.networks.length > 0 && !clusterNetworkOf(client) && !usesHostNetwork(client);
  const { code } = answer.conclusion;
  // Without an address for the name, the denial is about the host's container subnet, and an exception would not help.
  const isDeniedInVain = code === 'egress-denied' && answer.facts.lookup?.addresses.length === 0;
  if (!isOnlyLocal || (code !== 'name-unresolved' && !isDeniedInVain)) return null;
  return cause(
    'name-unresolved',
    `${client.name} cannot rely on the name ${target}, because it is on no network of the cluster.`,
    `Use the address that "tsflannel names ${commandWord(targetHost, 'HOST')}" shows.`,
  );
}
