/**
 * Queries all members for their versions. A host's status has the version too, but lists every peer, so the total
 * size of all statuses grows with the square of the cluster size. The status is requested only from hosts that run
 * 0.10.0 or earlier, which lack the version query.
 */
import type { HostVersion } from '../../../api/versions.ts';
import { mapLimited } from '../../../lib/async/map-limited.ts';
import { queryAll, queryHost } from '../../cluster/queries/query-host.ts';
import type { RunningAgent } from '../operation.ts';
import { hostStatus } from './host-status.ts';

const STATUSES_AT_ONCE = 16;

/** The version of each member. When `signal` aborts, the hosts that have not responded yet are returned without one. */
export async function hostVersions(
  agent: RunningAgent,
  signal: AbortSignal,
): Promise<readonly HostVersion[]> {
  const { cluster } = agent;
  const members = [...(cluster.connectedReplica?.state?.members.values() ?? [])];
  const results = await queryAll(cluster, members, async ({ nodeId: id, name }) => ({
    id,
    name,
    ...(await queryHost(cluster, id, { method: 'version' }, signal)),
  }));

  return await mapLimited(results, STATUSES_AT_ONCE, async ({ id, name, failure, response }) => {
    const needsStatus = failure === 'old' && !signal.aborted;
    const source = needsStatus ? (await hostStatus(agent, id, signal)).status : response;
    return { id, name, version: source?.version ?? null };
  });
}
