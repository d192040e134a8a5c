/** `why --from` for a known container: the network that its packets take, and their test outside the cluster's. */
import type { WhyAnswer } from '../../../api/answers.ts';
import { CAUSES, DOUBTS } from '../../../api/problems/conclusions.ts';
import { NETWORK_CAUSES, NETWORK_DOUBTS } from '../../../api/problems/network-conclusions.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Conclusion, WhyObservations } from '../../../api/why.ts';
import { identify } from '../../../diagnose/topology/identify.ts';
import { limitOn, unlistedProjects } from '../../../diagnose/topology/projects.ts';
import type { Route, Topology } from '../../../diagnose/topology/topology.ts';
import { concludePassage, passageFault } from '../../../diagnose/why/passage.ts';
import { tracePassage } from '../../../diagnose/why/trace-passage.ts';
import { cidrContains, cidrOf } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { System } from '../../../linux/system.ts';
import type { EngineContainer } from '../../../runtime/containers/containers.ts';
import { containerNetworks, networkAt } from '../../../services/catalog/container-networks.ts';
import { hostTopology } from '../../host-topology.ts';
import type { RunningAgent } from '../operation.ts';
import { examineAddress, locate, probeAsHost } from './why-address.ts';
import { egressDenial } from './why-restricted.ts';

export interface Sender {
  readonly topology: Topology;
  readonly container: EngineContainer;
}

/** The running container of this host that has the address on any of its networks. */
export function senderAt(agent: RunningAgent, from: Ip | null): Sender | null {
  if (from === null) return null;
  const topology = hostTopology(agent);
  const container = topology?.endpointAt(from)?.container;
  return topology && container ? { topology, container } : null;
}

export async function examineFrom(
  agent: RunningAgent,
  sender: Sender,
  asked: Params<'why'>,
  signal: AbortSignal,
): Promise<WhyAnswer> {
  const route = actualRoute(agent.system, sender, asked.ip);
  if (route === null || route === 'custom') {
    const { facts, name } = locate(agent, asked);
    const conclusion =
      route === null
        ? withoutRoute(sender, facts)
        : NETWORK_DOUBTS.customRoute(sender.container.name, asked.ip);
    return { facts: { ...facts, network: null }, conclusion, name };
  }
  const params = { ...asked, from: route.source };
  const answer = (await isClusterTraffic(agent, route, asked.ip))
    ? await examineAddress(agent, params, signal)
    : await examinePassage(agent, sender.topology, route, params, signal);
  return { ...answer, facts: { ...answer.facts, network: route.endpoint.network.name } };
}

/** The container's routing table decides where it can be read. `custom`: it leads into a VPN or to a neighbour. */
function actualRoute(system: System, { topology, container }: Sender, ip: Ip): Route | 'custom' | null {
  const expected = topology.routeTo(container, ip);
  const init = { id: container.id, pid: container.details?.pid ?? 0 };
  if (!expected?.isOnLink && system.usesOwnDevice(init)) return 'custom';
  const hop = system.nextHop(init, ip);
  if (hop === 'unreadable') return expected;
  if (hop === null) return null;
  const toHop = topology.routeTo(container, hop);
  if (!toHop?.isOnLink) return 'custom';
  if (hop === ip) return toHop;
  return topology.endpointAt(hop) === undefined ? { ...toHop, isOnLink: false } : 'custom';
}

function withoutRoute({ topology, container }: Sender, { ip, owner }: WhyObservations): Conclusion {
  const [first] = topology.endpointsOf(container);
  if (!first?.network.internal) return NETWORK_CAUSES.noRoute(container.name, ip);
  const conclusion = NETWORK_CAUSES.internal(container.name, first.network.name, ip);
  return owner.kind === 'outside' ? conclusion : { ...conclusion, code: 'networks-isolated' };
}

/** Whether the packets go from a network of the cluster to a container's address on one. */
async function isClusterTraffic(agent: RunningAgent, { endpoint }: Route, ip: Ip): Promise<boolean> {
  const { named, sharedRanges } = containerNetworks(agent.dataPlane.snapshot);
  const ranges = [...sharedRanges, ...named.map(({ range }) => range)];
  if (endpoint.kind === 'local' || !ranges.some((range) => cidrContains(range, ip))) return false;
  const { addresses } = await agent.kernel.interfaces();
  return !addresses.some((address) => address.ip === ip);
}

async function examinePassage(
  agent: RunningAgent,
  topology: Topology,
  route: Route,
  params: Params<'why'>,
  signal: AbortSignal,
): Promise<WhyAnswer> {
  const { ip, port } = params;
  const { network } = route.endpoint;
  const { facts, name } = locate(agent, params);
  const untested = (conclusion: Conclusion): WhyAnswer => ({ facts, conclusion, name });
  if (network.device === null) return untested(NETWORK_DOUBTS.pastHost(ip, network.name, network.driver));

  const { named, gateways } = containerNetworks(agent.dataPlane.snapshot);
  const target = route.isOnLink || gateways.includes(ip) ? undefined : networkAt(named, ip);
  if (target !== undefined)
    return untested(NETWORK_CAUSES.isolated(route.source, network.name, ip, target.name));

  const passage = await tracePassage(agent.system, topology, { route, bridge: network.device, ip, port });
  const fault = typeof passage === 'string' ? null : passageFault(facts, passage, port ?? null);
  // No exception to the egress rules would open another of the runtime's networks.
  if (fault?.code === 'networks-isolated') return untested(fault);
  const limit = limitOn(topology, route.endpoint);
  const denial = await egressDenial(agent, limit, params);
  if (denial !== null) return untested(withOpenNetworks(denial, topology, route));
  if (passage === 'ENETUNREACH' || passage === 'EHOSTUNREACH')
    return untested(CAUSES.noRoute({ host: facts.host, side: 'here' }));
  if (typeof passage === 'string') return untested(DOUBTS.kernelRejects(facts.host, network.device, passage));
  if (fault !== null) return untested(fault);

  const probed = await probe(agent, route, params, signal);
  if (probed === null) return untested(NETWORK_DOUBTS.noProbe(ip, network.name));
  // The rules may permit only the port, so a reply to the host's ping says nothing about the sender's.
  const isPortOfConfined = port !== undefined && limit?.network.egress === 'internet';
  const ping = isPortOfConfined || probed.port?.state === 'open' ? null : probed.ping;
  const observed = { ...facts, ...probed, ping };
  return { facts: observed, conclusion: concludePassage(observed, passage), name };
}

/** A denial must not pass for proof that the sender's whole project is confined. */
function withOpenNetworks(denial: Conclusion, topology: Topology, { endpoint }: Route): Conclusion {
  const { named } = endpoint;
  const { project } = identify(endpoint);
  if (named === null || project === null || !unlistedProjects(topology, named, []).includes(project))
    return denial;
  const note = `Project ${project} is not in --egress-projects, so its own networks stay open.`;
  return { ...denial, fix: `${denial.fix} ${note}` };
}

/** Probes from the host's address on the sender's network, which is routed and translated like the sender's. */
async function probe(
  { system, kernel }: RunningAgent,
  route: Route,
  params: Params<'why'>,
  signal: AbortSignal,
): Promise<Pick<WhyObservations, 'ping' | 'port'> | null> {
  const { addresses } = await kernel.interfaces();
  const gateway = addresses.find(({ ip, prefixLength }) =>
    cidrContains(cidrOf(ip, prefixLength), route.source),
  );
  return gateway === undefined ? null : await probeAsHost(system, gateway.ip, { ...params, signal });
}
