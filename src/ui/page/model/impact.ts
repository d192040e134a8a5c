/** Relates faults to applications: which services a fault affects, and which failed connections it explains. Pure. */
import type { Connection } from '../../../api/applications.ts';
import { isFailing } from '../../../api/connections.ts';
import type { Fault, Impact } from '../../faults.ts';
import type { NetworkView } from '../../network-view.ts';
import type { Cluster } from './cluster.ts';
import type { Flow } from './flows.ts';
import { type Condition, containerCondition } from './health.ts';
import { hostsOf, type Service } from './services.ts';
import { count, distinct } from './words.ts';

/** The services that run on the fault's hosts, and the services whose connections the fault interrupts. */
export function affectedServices({ impact }: Fault, { services, flows }: Cluster): readonly Service[] {
  const hosts = new Set('hosts' in impact ? impact.hosts : []);
  const residents = services.filter(({ containers }) => containers.some(({ node }) => hosts.has(node.name)));
  const cut = flows.filter((flow) => flow.connections.some((each) => cuts(impact, each, flow)));
  const parties = cut.flatMap(({ client, server }) =>
    impact.kind === 'paths' ? [client, server] : [client],
  );
  return distinct([...residents, ...parties.flatMap(({ service }) => service ?? [])]);
}

/** Whether a fault interrupts a connection, including one that conntrack still lists as established. */
function cuts(impact: Impact, { client, server, outcome, unavailableHost }: Connection, flow: Flow): boolean {
  // A connection dropped between networks has a cause of its own, so no fault explains it.
  if (outcome === 'dropped') return false;
  if (impact.kind === 'down') {
    if (unavailableHost && impact.hosts.includes(unavailableHost.name)) return true;
    // Refused connections and services without a replica count too, because a host that shuts down causes both.
    const hosts = server.node ? [server.node.name] : hostsOf(flow.server.service?.containers ?? []);
    return hosts.length > 0 && hosts.every((name) => impact.hosts.includes(name));
  }
  if (impact.kind !== 'paths' || outcome === 'refused') return false;
  const from = client.node?.name ?? '';
  const to = server.node?.name ?? '';
  const { host, peers } = impact;
  if (from === host && unavailableHost && peers.includes(unavailableHost.name)) return true;
  return (from === host && peers.includes(to)) || (to === host && peers.includes(from));
}

/** The failing flows, each with only those of its connections that no fault explains. */
export function unexplainedFailures(flows: readonly Flow[], faults: readonly Fault[]): readonly Flow[] {
  return flows.filter(isFailing).flatMap((flow): readonly Flow[] => {
    const isUnexplained = (connection: Connection): boolean =>
      !faults.some(({ impact }) => cuts(impact, connection, flow));
    const [first, ...more] = flow.connections.filter(isUnexplained);
    return first === undefined ? [] : [{ ...flow, connections: [first, ...more] }];
  });
}

/** The most serious problem, in a few words. Users stop containers on purpose, so a stopped one does not count. */
export function overallCondition({ health, faults, hosts }: NetworkView, cluster: Cluster | null): Condition {
  const errors = faults.filter(({ severity }) => severity === 'error').length;
  const failures = unexplainedFailures(cluster?.flows ?? [], faults).length;
  const unhealthy = cluster?.containers.filter((each) => containerCondition(each).tone === 'bad').length ?? 0;
  if (hosts.some((host) => host.health === 'unknown')) return { tone: 'bad', text: 'This host is cut off' };
  if (health === 'no-quorum') return { tone: 'bad', text: 'No quorum' };
  if (errors > 0) return { tone: 'bad', text: count(errors, 'fault') };
  if (failures > 0) return { tone: 'bad', text: count(failures, 'failing connection') };
  if (unhealthy > 0) return { tone: 'bad', text: count(unhealthy, 'unhealthy container') };
  if (faults.length > 0) return { tone: 'warn', text: count(faults.length, 'warning') };
  return health === 'healthy' ? { tone: 'good', text: 'Healthy' } : { tone: 'warn', text: 'Degraded' };
}
