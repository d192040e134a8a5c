/** Asks a network's policy and its egress rules about the connection that `why` examines. */
import { egressCause } from '../../../api/denials.ts';
import { cause, unknown } from '../../../api/problems/conclusions.ts';
import { NETWORK_CAUSES } from '../../../api/problems/network-conclusions.ts';
import { LIST_EXCHANGE_FIX, withoutListText } from '../../../api/problems/unconfirmed.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Conclusion } from '../../../api/why.ts';
import { gatewayOf, sliceLength } from '../../../cluster/state/networks/named-network.ts';
import { isEgressDenied } from '../../../dataplane/firewall/rules/egress.ts';
import type { EgressLimit } from '../../../diagnose/topology/projects.ts';
import { type PolicyVerdict, policyVerdict } from '../../../diagnose/why/policy.ts';
import { cidrContains, cidrOf } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import { type NetworkWithSlice, networkAt } from '../../../services/catalog/container-networks.ts';
import { identityAt } from '../../../services/catalog/permissions.ts';
import { closureBetween, closuresOn, hostWithoutList } from '../../../services/catalog/unconfirmed.ts';
import { policyNetworks } from '../../../services/policy/policy-networks.ts';
import { hostSurroundings } from '../../host-egress.ts';
import type { RunningAgent } from '../operation.ts';

export async function restrictionVerdict(agent: RunningAgent, params: Params<'why'>): Promise<PolicyVerdict> {
  const conclusion =
    unappliedPolicy(agent, params) ??
    unconfirmedAddress(agent, params) ??
    (await egressDenial(agent, leftNetwork(agent, params), params));
  if (conclusion !== null) return { kind: 'denied', conclusion };
  return policyVerdict(agent.services === null ? [] : policyNetworks(agent.services.catalog), params);
}

function unappliedPolicy({ services }: RunningAgent, { ip }: Params<'why'>): Conclusion | null {
  const network = services && networkAt(services.catalog.settings.networks.named, ip);
  if (network?.policy !== 'enforce') return null;
  const failure = services?.enforcer.failureOn([network.id]);
  if (failure?.code !== 'policy-not-applied') return null;
  return cause('network-unavailable', failure.text, failure.fix);
}

function unconfirmedAddress({ services }: RunningAgent, { ip, from }: Params<'why'>): Conclusion | null {
  if (services === null || from === null) return null;
  const network = networkAt(services.catalog.settings.networks.named, ip);
  if (network === undefined || isGateway(network, ip)) return null;
  const closure = closureBetween(closuresOn(services.catalog, network), from, ip);
  if (closure === undefined) return null;
  return NETWORK_CAUSES.unconfirmed(network.name, from, ip, closure.hostName);
}

/** While the list of the receiver's host does not arrive, a denial or silence may have that cause instead. */
export function consideringMissingList(
  { services }: RunningAgent,
  ip: Ip,
  conclusion: Conclusion,
): Conclusion {
  const host = services && hostWithoutList(services.catalog, ip);
  if (host === null || (conclusion.kind !== 'unknown' && conclusion.code !== 'policy-denied'))
    return conclusion;
  // The denial may rest on an outdated identity, and its label would then open the wrong container.
  if (conclusion.code === 'policy-denied')
    return unknown(`${conclusion.text} That may be outdated. ${withoutListText(host)}`, LIST_EXCHANGE_FIX);
  const fix = `${conclusion.fix} ${LIST_EXCHANGE_FIX}`;
  return { ...conclusion, text: `${conclusion.text} ${withoutListText(host)}`, fix };
}

/** Of any host's slice. */
function isGateway({ range }: NetworkWithSlice, ip: Ip): boolean {
  return cidrContains(range, ip) && ip === gatewayOf(cidrOf(ip, sliceLength(range)));
}

/** The limit of the sender's named network, if the address is not that of a container. */
function leftNetwork({ services }: RunningAgent, { ip, from }: Params<'why'>): EgressLimit | null {
  const { named = [], sharedRanges = [] } = services?.catalog.settings.networks ?? {};
  const source = from === null ? undefined : networkAt(named, from);
  if (source === undefined) return null;
  // No exception to the egress rules would open another container network.
  const isContainer =
    networkAt(named, ip) !== undefined || sharedRanges.some((range) => cidrContains(range, ip));
  if (isContainer && !isGateway(source, ip)) return null;
  const sender = from && identityAt(services?.catalog.hosts ?? [], from);
  return { network: source, project: sender?.project ?? null, bridgeSubnets: null };
}

/** The conclusion if the egress rules drop the connection. */
export async function egressDenial(
  agent: RunningAgent,
  limit: EgressLimit | null,
  { ip, port }: Params<'why'>,
): Promise<Conclusion | null> {
  if (limit?.network.egress !== 'internet' || (await isNeighbour(agent, limit, ip))) return null;
  const { network, project, bridgeSubnets } = limit;
  const around = await hostSurroundings(agent);
  const outbound = { project, to: ip, port: port ?? null };
  if (!isEgressDenied(network, around, outbound)) {
    // On a named network, a project's exceptions are in the policy's table.
    const needsPolicy =
      bridgeSubnets === null && isEgressDenied(network, around, { ...outbound, project: null });
    const failure = needsPolicy ? agent.services?.enforcer.failureOn([network.id]) : null;
    return failure
      ? unknown(`Project ${project} should reach ${ip}, but may not. ${failure.text}`, failure.fix)
      : null;
  }
  const refused =
    bridgeSubnets === null ? agent.dataPlane.networkRulesFailure : agent.egress.failureOn(network.id);
  if (refused === null) return egressCause(network, outbound);
  return unknown(`Network ${network.name} should not reach ${ip}, but may. ${refused.text}`, refused.fix);
}

async function isNeighbour(
  { kernel }: RunningAgent,
  { bridgeSubnets }: EgressLimit,
  ip: Ip,
): Promise<boolean> {
  if (!bridgeSubnets?.some((subnet) => cidrContains(subnet, ip))) return false;
  const { addresses } = await kernel.interfaces();
  return !addresses.some((address) => address.ip === ip);
}
