/** Asks a network's policy and its egress rules about the connection that `why` examines. */
import { egressCause } from '../../../api/denials.ts';
import { cause, unknown } from '../../../api/problems/conclusions.ts';
import { LIST_EXCHANGE_FIX, unconfirmedText, withoutListText } from '../../../api/problems/unconfirmed.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Conclusion } from '../../../api/why.ts';
import { gatewayOf, sliceLength } from '../../../cluster/state/named-network.ts';
import { surroundingsOf } from '../../../dataplane/firewall/drivers/restrictions.ts';
import { isEgressDenied } from '../../../dataplane/firewall/rules/egress.ts';
import { type PolicyVerdict, policyVerdict } from '../../../diagnose/why/policy.ts';
import { cidrContains, cidrOf } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import { type NetworkWithSlice, networkAt } from '../../../services/catalog/container-networks.ts';
import { closureBetween, closuresOn, hostWithoutList } from '../../../services/catalog/unconfirmed.ts';
import { policyNetworks } from '../../../services/policy/policy-networks.ts';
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
  return cause(
    'address-unconfirmed',
    unconfirmedText(network.name, from, ip, closure.hostName),
    LIST_EXCHANGE_FIX,
  );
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
  const fix = `${conclusion.fix} ${LIST_EXCHANGE_FIX}`;
  return { ...conclusion, text: `${conclusion.text} ${withoutListText(host)}`, fix };
}

/** Of any host's slice. */
function isGateway({ range }: NetworkWithSlice, ip: Ip): boolean {
  return cidrContains(range, ip) && ip === gatewayOf(cidrOf(ip, sliceLength(range)));
}

/** The named network of the sender, if the address is not that of a container. */
function leftNetwork({ services }: RunningAgent, { ip, from }: Params<'why'>): NetworkWithSlice | null {
  const { named = [], sharedRanges = [] } = services?.catalog.settings.networks ?? {};
  const source = from === null ? undefined : networkAt(named, from);
  if (source === undefined) return null;
  // No exception to the egress rules would open another container network.
  const isContainer =
    networkAt(named, ip) !== undefined || sharedRanges.some((range) => cidrContains(range, ip));
  return isContainer && !isGateway(source, ip) ? null : source;
}

/** The conclusion if the egress rules of `source` drop the connection. */
export async function egressDenial(
  agent: RunningAgent,
  source: NetworkWithSlice | null,
  { ip, port }: Params<'why'>,
): Promise<Conclusion | null> {
  if (source?.egress !== 'internet') return null;
  const memberIps = agent.dataPlane.snapshot?.memberIps ?? [];
  const around = surroundingsOf(await agent.kernel.interfaces(), memberIps, agent.resolvers.permitted());
  if (!isEgressDenied(source, around, ip, port ?? null)) return null;
  const refused = agent.dataPlane.networkRulesFailure;
  if (refused === null) return egressCause(source, ip, port ?? null);
  return unknown(`Network ${source.name} should not reach ${ip}, but may. ${refused.text}`, refused.fix);
}
