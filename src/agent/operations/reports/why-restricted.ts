/** Asks a network's policy and its egress rules about the connection that `why` examines. */
import { egressCause } from '../../../api/denials.ts';
import { cause } from '../../../api/problems/conclusions.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Conclusion } from '../../../api/why.ts';
import { surroundingsOf } from '../../../dataplane/firewall/drivers/restrictions.ts';
import { isEgressDenied } from '../../../dataplane/firewall/rules/egress.ts';
import { type PolicyVerdict, policyVerdict } from '../../../diagnose/why/policy.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import { networkAt } from '../../../services/catalog/container-networks.ts';
import { policyNetworks } from '../../../services/policy/policy-networks.ts';
import type { RunningAgent } from '../operation.ts';

export async function restrictionVerdict(agent: RunningAgent, params: Params<'why'>): Promise<PolicyVerdict> {
  const conclusion = unappliedPolicy(agent, params) ?? (await egressDenial(agent, params));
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

async function egressDenial(
  agent: RunningAgent,
  { ip, from, port }: Params<'why'>,
): Promise<Conclusion | null> {
  const { named = [], sharedRanges = [] } = agent.services?.catalog.settings.networks ?? {};
  const source = from === null ? undefined : networkAt(named, from);
  // No exception to these rules would open another container network.
  const isContainer =
    networkAt(named, ip) !== undefined || sharedRanges.some((range) => cidrContains(range, ip));
  if (source?.egress !== 'internet' || source.internal || (isContainer && ip !== source.gateway)) return null;
  const memberIps = agent.dataPlane.snapshot?.memberIps ?? [];
  const around = surroundingsOf(await agent.kernel.interfaces(), memberIps, agent.resolvers.permitted());
  return isEgressDenied(source, around, ip, port ?? null) ? egressCause(source, ip, port ?? null) : null;
}
