/** This host's responses to the queries about forwarded ports. */
import type { QueryOf, ResponseTo } from '../../../cluster/rpc/queries/registry.ts';
import { isEntry, isTarget } from '../../../cluster/state/ports/forwarded-ports.ts';
import { isSameRange } from '../../../config/ports.ts';
import { TRANSIT_RANGE, transitVxlan } from '../../../dataplane/transit/addressing.ts';
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import { cidrCovers } from '../../../lib/net/cidr.ts';
import {
  clashesWith,
  clusterPorts,
  containerPorts,
  portUses,
  usesText,
} from '../../../services/ports/port-uses.ts';
import { type AgentParts, type LocalParts, requireExtra } from '../../extras/agent-parts.ts';
import { rangesInUseHere } from '../networks/network-ranges.ts';
import { hasAddress, testPort } from './port-probes.ts';

const CATCH_UP_MS = 7_000;

/**
 * Checks a `port add` on this host: returns the conflicting uses of the ports, and any obstacle to the transit tunnel.
 */
export async function checkPorts(
  agent: AgentParts,
  query: QueryOf<'port-check'>,
): Promise<ResponseTo<'port-check'>> {
  const { system, dataPlane, options, nodeId } = agent.network;
  const { services } = agent.extras;
  const { snapshot } = dataPlane;
  const cluster = snapshot === null ? [] : clusterPorts(snapshot.config, options.port);
  const watch = services && requireExtra(agent.extras.nat, 'forwarded ports');
  const [nat] = await Promise.all([watch?.readOnce(), services?.catchUp()]);
  const uses = portUses({
    cluster,
    containers: containerPorts(services?.catalog.local ?? null),
    nat: nat?.ports ?? [],
    sockets: system.listeningPorts(),
  });
  const clashes = query.ports.flatMap((range) => {
    // Check a former target like a target, so that a port can move away from the container that has served it so far.
    const wasTarget = snapshot?.ports?.list.some((old) => isSameRange(old, range) && isTarget(old, nodeId));
    return clashesWith(range, uses, query.isTarget || wasTarget === true);
  });
  return {
    uses: usesText(clashes),
    obstacle: await tunnelObstacle(agent),
  };
}

async function tunnelObstacle(agent: LocalParts): Promise<string | null> {
  const { snapshot, hasTransit } = agent.network.dataPlane;
  if (snapshot === null || hasTransit) return null;
  const { vni, port } = transitVxlan(snapshot.config);
  const { links } = await agent.network.kernel.interfaces();
  const rival = links.find(({ vxlan }) => vxlan?.vni === vni && vxlan.port === port);
  if (rival !== undefined) return `the device ${rival.name} has the VNI ${vni}`;
  // A range is a conflict only if it lies inside the tunnel's range. A wider route, such as a VPN's half of the default
  // route, keeps working.
  const used = (await rangesInUseHere(agent, TRANSIT_RANGE)).find(({ range }) =>
    cidrCovers(TRANSIT_RANGE, range),
  );
  return used === undefined ? null : `${used.by} lies in ${TRANSIT_RANGE}`;
}

export async function reportPorts(
  agent: AgentParts,
  { index, connectTo, at }: QueryOf<'ports'>,
): Promise<ResponseTo<'ports'>> {
  if (at !== undefined && !(await hasAddress(agent.network, at))) return { ports: [], connection: null };
  const signal = deadline(CATCH_UP_MS);
  await untilAborted(catchUp(agent, index, signal), signal);
  // Throw if the forwarder has failed. An empty list would confirm the removal of ports that the kernel may still
  // forward.
  const forwarder = agent.extras.services && requireExtra(agent.extras.forwarder, 'forwarded ports');
  return {
    ports: forwarder?.statuses ?? [],
    ...(connectTo === undefined ? { connection: null } : await testPort(agent, connectTo)),
    ...(at !== undefined && { hasAddress: true }),
  };
}

async function catchUp(agent: AgentParts, index: number, signal: AbortSignal): Promise<void> {
  const { nodeId, replica } = agent.cluster;
  const { dataPlane } = agent.network;
  const { services } = agent.extras;
  await replica?.until(() => (replica.state?.index ?? 0) >= index || undefined, signal);
  await dataPlane.flush();
  const entering = dataPlane.snapshot?.ports?.list.filter((port) => isEntry(port, nodeId)) ?? [];
  await services?.catchUpWith((host) => entering.some((port) => isTarget(port, host)), signal);
  await services?.flush();
  await agent.extras.forwarder?.verify();
}
