/** The test connections for `why HOST:PORT`, made by an entry host: one that forwards the port to its target hosts. */

import type { TargetConnection } from '../../../api/ports.ts';
import type { ResponseTo } from '../../../cluster/rpc/queries/registry.ts';
import { rangesOverlap, singlePort } from '../../../config/ports.ts';
import { rejectedPorts } from '../../../dataplane/firewall/strict-forwarding.ts';
import { transitLayout } from '../../../dataplane/transit/layout.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { type Ip, isLoopback } from '../../../lib/net/ip.ts';
import { nextProbePort } from '../../../linux/probes/probe-ports.ts';
import type { PortProbe, PortState } from '../../../linux/probes/tcp-probe.ts';
import type { PortPlan } from '../../../services/ports/plan.ts';
import { isServing } from '../../../services/ports/targets.ts';
import type { LocalParts } from '../../extras/agent-parts.ts';
import type { HostNetwork } from '../../network/host-network.ts';

/** The timeout of a test connection. An entry host with several target hosts holds back a refusal for three seconds. */
const CONNECT_MS = 4_000;

/** Whether `address` belongs to this host, which then forwards ports on it. Loopback addresses do not count. */
export async function hasAddress({ kernel, dataPlane }: HostNetwork, address: Ip): Promise<boolean> {
  if (address === dataPlane.snapshot?.own?.attributes.publicIp) return true;
  const { addresses } = await kernel.interfaces();
  return !isLoopback(address) && addresses.some(({ ip }) => ip === address);
}

/**
 * Tests a TCP port, if this host forwards it. The forwarding rules always send a given client to the same target
 * host, so the target hosts are also tested directly.
 */
export async function testPort(
  agent: LocalParts,
  port: number,
): Promise<Pick<ResponseTo<'ports'>, 'connection' | 'targetConnections'>> {
  const address = agent.network.dataPlane.host?.address;
  const isMeant = ({ port: range }: PortPlan): boolean => rangesOverlap(range, singlePort('tcp', port));
  const plan = agent.extras.forwarder?.plans.find(isMeant);
  if (!address || plan === undefined) return { connection: null };
  // A strict firewalld may reject this host's own connection although it admits clients. Then skip the test.
  const ownHook = agent.extras.strictForwarding.current.output;
  const isTestable = rejectedPorts(ownHook, singlePort('tcp', port)).length === 0;
  const [connection, targetConnections] = await Promise.all([
    isTestable ? connect(agent.network, { to: address, port }) : null,
    testTargets(agent.network, plan, { source: address, port: plan.port.target + port - plan.port.first }),
  ]);
  return { connection, targetConnections };
}

/**
 * Connects to each target host of a port directly. Skips a host that is the only active target, and an inactive host
 * that is already known not to serve the port.
 */
async function testTargets(
  network: HostNetwork,
  { targets, active }: PortPlan,
  probe: Omit<PortProbe, 'to'>,
): Promise<readonly TargetConnection[]> {
  const { snapshot, hasTransit } = network.dataPlane;
  const peers = snapshot !== null && hasTransit ? (transitLayout(snapshot)?.peers ?? []) : [];
  const tested = targets.filter((target) =>
    active.includes(target) ? active.length > 1 : isServing(target),
  );
  const connections = tested.flatMap(({ host }) => {
    const to = peers.find(({ lease }) => lease.nodeId === host.nodeId)?.far;
    if (to === undefined) return [];
    return connect(network, { ...probe, to }).then((result) => ({ name: host.memberName, result }));
  });
  return await Promise.all(connections);
}

function connect({ system }: HostNetwork, probe: PortProbe): Promise<PortState> {
  return system.probePort({ ...probe, sourcePort: nextProbePort() }, deadline(CONNECT_MS));
}
