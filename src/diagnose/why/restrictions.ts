/** What a network's policy and its egress rules do to the connection that `why` examines. Pure. */

import { egressCause } from '../../api/denials.ts';
import { cause, unknown } from '../../api/problems/conclusions.ts';
import { NETWORK_CAUSES } from '../../api/problems/network-conclusions.ts';
import { LIST_EXCHANGE_FIX, withoutListText } from '../../api/problems/unconfirmed.ts';
import type { Conclusion } from '../../api/why.ts';
import { gatewayOf, sliceLength } from '../../cluster/state/networks/named-network.ts';
import { isEgressDenied } from '../../dataplane/firewall/rules/restricted/egress.ts';
import { cidrContains, cidrOf } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { type NetworkWithSlice, networkAt } from '../../services/catalog/container-networks.ts';
import { identityAt } from '../../services/catalog/permissions.ts';
import { closureBetween, closuresOn, hostWithoutList } from '../../services/catalog/unconfirmed.ts';
import { isIsolatedFrom } from '../../services/policy/egress/isolation.ts';
import { policyNetworks } from '../../services/policy/policy-networks.ts';
import type { EgressLimit } from '../topology/projects.ts';
import type { Connection, HostState } from './observations.ts';
import { type PolicyVerdict, policyVerdict } from './policy.ts';
import { hasAddress } from './sender-route.ts';

export function restrictionVerdict(host: HostState, connection: Connection): PolicyVerdict {
  const conclusion =
    unappliedPolicy(host, connection) ??
    unconfirmedAddress(host, connection) ??
    egressDenial(host, leftNetwork(host, connection), connection);
  if (conclusion !== null) return { kind: 'denied', conclusion };
  return policyVerdict(host.catalog === null ? [] : policyNetworks(host.catalog), connection);
}

function unappliedPolicy({ catalog, enforcement }: HostState, { ip }: Connection): Conclusion | null {
  const network = catalog && networkAt(catalog.settings.networks.named, ip);
  if (network?.policy !== 'enforce') return null;
  const failure = enforcement.get(network.id)?.policy;
  if (failure?.code !== 'policy-not-applied') return null;
  return cause('network-unavailable', failure.text, failure.fix);
}

function unconfirmedAddress({ catalog }: HostState, { ip, from }: Connection): Conclusion | null {
  if (catalog === null || from === null) return null;
  const network = networkAt(catalog.settings.networks.named, ip);
  if (network === undefined || isGateway(network, ip)) return null;
  const closure = closureBetween(closuresOn(catalog, network), from, ip);
  if (closure === undefined) return null;
  return NETWORK_CAUSES.unconfirmed(network.name, from, ip, closure.hostName);
}

/**
 * Adds a caveat to a policy denial or an unknown result if this host gets no updates of the container list of the
 * receiver's host, which may be the real cause.
 */
export function consideringMissingList({ catalog }: HostState, ip: Ip, conclusion: Conclusion): Conclusion {
  const host = catalog && hostWithoutList(catalog, ip);
  if (host === null || (conclusion.kind !== 'unknown' && conclusion.code !== 'policy-denied'))
    return conclusion;
  // Withhold the advised label: the address may have changed hands, so the label could open the wrong container.
  if (conclusion.code === 'policy-denied')
    return unknown(`${conclusion.text} That may be outdated. ${withoutListText(host)}`, LIST_EXCHANGE_FIX);
  const fix = `${conclusion.fix} ${LIST_EXCHANGE_FIX}`;
  return { ...conclusion, text: `${conclusion.text} ${withoutListText(host)}`, fix };
}

/** Whether the address is the gateway of any host's part of the network. */
function isGateway({ range }: NetworkWithSlice, ip: Ip): boolean {
  return cidrContains(range, ip) && ip === gatewayOf(cidrOf(ip, sliceLength(range)));
}

/**
 * The egress limit of the sender's named network. Null if the sender is on none, if the destination is a container
 * address of that network, or if isolation drops the connection anyway.
 */
function leftNetwork(
  { catalog, ranges, addresses }: HostState,
  { ip, from }: Connection,
): EgressLimit | null {
  const source = from === null ? undefined : networkAt(catalog?.settings.networks.named ?? [], from);
  if (from === null || source === undefined) return null;
  const isMember = cidrContains(source.range, ip) && !isGateway(source, ip);
  const hostAddresses = addresses.map((address) => address.ip);
  if (isMember || isIsolatedFrom(ranges, hostAddresses, from, ip)) return null;
  const sender = identityAt(catalog?.hosts ?? [], from);
  return { network: source, project: sender?.project ?? null, bridgeSubnets: null };
}

/** The conclusion if the egress rules drop the connection. */
export function egressDenial(
  host: HostState,
  limit: EgressLimit | null,
  { ip, port, udpPort }: Connection,
): Conclusion | null {
  if (limit?.network.egress !== 'internet' || isNeighbour(host, limit, ip)) return null;
  const { network, project, bridgeSubnets } = limit;
  const enforcement = host.enforcement.get(network.id);
  const outbound = { project, to: ip, port: port ?? udpPort ?? null };
  if (!isEgressDenied(network, host.environment, outbound)) {
    // On a named network, a project's exceptions are in the policy's table, so they fail if the policy does.
    const needsPolicy =
      bridgeSubnets === null && isEgressDenied(network, host.environment, { ...outbound, project: null });
    const failure = needsPolicy ? enforcement?.policy : null;
    return failure
      ? unknown(`Project ${project} should reach ${ip}, but may not. ${failure.text}`, failure.fix)
      : null;
  }
  const refused = bridgeSubnets === null ? enforcement?.egress : enforcement?.projectEgress;
  if (!refused) return egressCause(network, outbound);
  return unknown(`Network ${network.name} should not reach ${ip}, but may. ${refused.text}`, refused.fix);
}

function isNeighbour(host: HostState, { bridgeSubnets }: EgressLimit, ip: Ip): boolean {
  return bridgeSubnets?.some((subnet) => cidrContains(subnet, ip)) === true && !hasAddress(host, ip);
}
