/** Decides whether the cluster has changed in a way that may reverse the result of a diagnosis. Pure. */
import { isFailing } from '../../../api/connections.ts';
import type { NetworkView } from '../../network-view.ts';
import type { Cluster } from './cluster.ts';
import { type Flow, followFlow } from './flows.ts';
import { containerKey } from './services.ts';

/** What the page knows at one time. */
export interface Snapshot {
  readonly network: NetworkView;
  readonly cluster: Cluster;
}

/** Whether a setting, a fault, a host, a container or a service address differs. */
export function hasChanged(before: Snapshot, now: Snapshot): boolean {
  return digest(before) !== digest(now);
}

function digest({ network, cluster }: Snapshot): string {
  return JSON.stringify([
    network.settings,
    network.networks,
    network.ports,
    network.leases,
    network.faults.map(({ code, hosts }) => [code, hosts]),
    network.hosts.map(({ id, address, version, drained }) => [id, address, version, drained]),
    cluster.containers.map((each) => {
      const { state, health, stale, startedAt, networks, allowFrom } = each;
      return [containerKey(each), state, health, stale, startedAt, networks, allowFrom];
    }),
    cluster.services.map(({ addresses }) => addresses),
  ]);
}

/**
 * Whether connections of the host with the id `host` speak against a result of `why`: one has begun to fail although the
 * target worked, or works again although the target did not. They are the only sign of a changed firewall rule.
 * Connections that agree with the result do not count, because they follow its cause by seconds.
 */
export function isContradicted(works: boolean, host: string, before: Cluster, now: Cluster): boolean {
  const isOfHost = ({ connections }: Flow): boolean =>
    connections.some(({ client, server }) => client.node?.id === host || server.node?.id === host);
  const failures = ({ flows }: Cluster): ReadonlySet<string> =>
    new Set(flows.filter((flow) => isFailing(flow) && isOfHost(flow)).map(({ key }) => key));
  const [earlier, present] = [failures(before), failures(now)];
  if (works) return [...present].some((key) => !earlier.has(key));
  return [...earlier].some(
    (key) => !present.has(key) && followFlow(key, now.flows)?.outcome === 'established',
  );
}
