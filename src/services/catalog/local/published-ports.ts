/** What this host tells the entries about the ports that are forwarded to it. Pure. */

import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import {
  type ForwardedPort,
  isTarget,
  type Publication,
} from '../../../cluster/state/ports/forwarded-ports.ts';
import {
  type PortRange,
  rangesOverlap,
  rangeText,
  subtractRanges,
  targetRange,
} from '../../../config/ports.ts';
import type { LocalContainer } from './local-container.ts';

/** A port that no running container publishes is left out. */
export function localPublications(
  local: readonly LocalContainer[],
  ports: readonly ForwardedPort[],
  host: NodeId,
): readonly Publication[] {
  const byPort = new Map<string, Publication>();
  for (const range of ports.filter((port) => isTarget(port, host)).map(targetRange)) {
    const port = rangeText(range);
    const state = stateOf(range, local);
    if (state !== null) byPort.set(port, { port, state });
  }
  return [...byPort.values()];
}

function stateOf(range: PortRange, local: readonly LocalContainer[]): Publication['state'] | null {
  const published = local.flatMap((container) =>
    (container.bindings ?? [])
      .filter((each) => rangesOverlap(each, range))
      .map((each) => ({ ...each, container })),
  );
  if (published.length === 0) return null;
  const reachable = published.filter(({ scope }) => scope === 'all');
  if (reachable.length === 0) return 'one-address';
  const serving = reachable.filter(({ container }) => container.listing.isServing);
  if (serving.length === 0) return 'stopping';
  const healthy = serving.filter(({ container }) => (container.listing.health ?? 'healthy') === 'healthy');
  if (healthy.length === 0) return 'unhealthy';
  return subtractRanges(range, healthy).length === 0 ? 'ready' : 'partial';
}
