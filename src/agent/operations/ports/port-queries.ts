/** This host's responses to the queries about forwarded ports. */
import type { QueryOf, ResponseTo } from '../../../cluster/queries/registry.ts';
import { isEntry, isTarget } from '../../../cluster/state/ports/forwarded-ports.ts';
import { isSameRange, rangesOverlap, singlePort } from '../../../config/ports.ts';
import { TRANSIT_RANGE, transitVxlan } from '../../../dataplane/transit/addressing.ts';
import { deadline, untilAborted } from '../../../lib/deadline.ts';
import { shortList } from '../../../lib/errors.ts';
import { cidrCovers } from '../../../lib/net/cidr.ts';
import { nextProbePort } from '../../../linux/probe-ports.ts';
import {
  clashesWith,
  clusterPorts,
  containerPorts,
  portUses,
  useText,
} from '../../../services/ports/port-uses.ts';
import { rangesInUseHere } from '../networks/network-ranges.ts';
import type { RunningAgent } from '../operation.ts';

const CATCH_UP_MS = 7_000;
/** An entry with several targets holds back a refusal for three seconds. */
const CONNECT_MS = 4_000;

/** What keeps this host from its role in a `port add`. */
export async function checkPorts(
  agent: RunningAgent,
  query: QueryOf<'port-check'>,
): Promise<ResponseTo<'port-check'>> {
  const { nodeId, system, dataPlane, services, options } = agent;
  const { snapshot } = dataPlane;
  const cluster = snapshot === null ? [] : clusterPorts(snapshot.config, options.port);
  const uses = portUses(cluster, containerPorts(services?.catalog.local ?? null), system.listeningPorts());
  const clashes = query.ports.flatMap((range) => {
    // A port may move away from the container that has served it so far.
    const wasTarget = snapshot?.ports?.list.some((old) => isSameRange(old, range) && isTarget(old, nodeId));
    return clashesWith(range, uses, query.isTarget || wasTarget === true);
  });
  return {
    uses: clashes.length === 0 ? null : shortList(clashes.map(useText)),
    obstacle: await tunnelObstacle(agent),
  };
}

async function tunnelObstacle(agent: RunningAgent): Promise<string | null> {
  const { snapshot, hasTransit } = agent.dataPlane;
  if (snapshot === null || hasTransit) return null;
  const { vni, port } = transitVxlan(snapshot.config);
  const { links } = await agent.kernel.interfaces();
  const rival = links.find(({ vxlan }) => vxlan?.vni === vni && vxlan.port === port);
  if (rival !== undefined) return `the device ${rival.name} has the VNI ${vni}`;
  // A wider route, such as a VPN's half of the default route, loses nothing.
  const used = (await rangesInUseHere(agent, TRANSIT_RANGE)).find(({ range }) =>
    cidrCovers(TRANSIT_RANGE, range),
  );
  return used === undefined ? null : `${used.by} lies in ${TRANSIT_RANGE}`;
}

export async function reportPorts(
  agent: RunningAgent,
  { index, connectTo }: QueryOf<'ports'>,
): Promise<ResponseTo<'ports'>> {
  const signal = deadline(CATCH_UP_MS);
  await untilAborted(catchUp(agent, index, signal), signal);
  const ports = agent.services?.forwarder.statuses ?? [];
  return { ports, connection: connectTo === undefined ? null : await connect(agent, connectTo) };
}

async function catchUp(
  { replica, dataPlane, services }: RunningAgent,
  index: number,
  signal: AbortSignal,
): Promise<void> {
  await replica?.until(() => (replica.state?.index ?? 0) >= index || undefined, signal);
  await dataPlane.flush();
  await services?.flush();
  await services?.forwarder.verify();
}

/** Connects only to a port that this host forwards. */
async function connect(
  { nodeId, system, dataPlane }: RunningAgent,
  port: number,
): Promise<ResponseTo<'ports'>['connection']> {
  const to = dataPlane.host?.address;
  const forwarded = dataPlane.snapshot?.ports?.list.find((each) =>
    rangesOverlap(each, singlePort('tcp', port)),
  );
  if (!to || forwarded === undefined || !isEntry(forwarded, nodeId)) return null;
  return await system.probePort({ to, port, sourcePort: nextProbePort() }, deadline(CONNECT_MS));
}
