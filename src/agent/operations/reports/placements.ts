/** Tells `spread` which other hosts have services of its project placed on them, even without a container. */
import type { Answer, Params } from '../../../api/protocol.ts';
import { projectLabel } from '../../../services/catalog/local/compose.ts';
import { stateDigest } from '../../../services/data/split-data.ts';
import { queryAll, queryHost } from '../../cluster/queries/query-host.ts';
import type { AgentParts } from '../../extras/agent-parts.ts';

export async function listPlacements(
  { cluster, extras }: AgentParts,
  { project, services }: Params<'placements'>,
  signal: AbortSignal,
): Promise<Answer<'placements'>> {
  const hosts =
    extras.services?.catalog.hosts.filter(({ isOwn, liveness }) => !isOwn && liveness !== 'lost') ?? [];
  const byDigest = new Map(
    services.map((service) => [stateDigest(projectLabel(project), 'placed', service), service]),
  );
  const placements = await queryAll(cluster, hosts, async ({ nodeId, memberName }) => {
    const { response } = await queryHost(cluster, nodeId, { method: 'project-data' }, signal);
    const placed = response?.digests.flatMap((digest) => byDigest.get(digest) ?? []) ?? [];
    return placed.map((service) => ({ service, host: memberName }));
  });
  return placements.flat();
}
