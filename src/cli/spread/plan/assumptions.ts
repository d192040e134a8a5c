/** Lets a host plan as if the steps that `spread --all` takes before and after its own were done. Pure. */
import type { ComposeContainer } from '../host/docker.ts';
import type { Facts } from '../host/facts.ts';
import { withoutOldContainers } from '../move/arrivals.ts';
import { enabledService } from '../project/placement.ts';
import type { Source } from './storage.ts';
import { hasOwnData } from './stray-containers.ts';

export interface Assumptions {
  /** The services that `--data-from` moves to another host, and the host that they leave. */
  readonly move: {
    readonly host: string;
    readonly services: readonly string[];
    readonly isDone: boolean;
  } | null;
  /** Whether files are yet to be copied to an absolute path, or below it. */
  readonly isComing: (path: string) => boolean;
}

/**
 * Returns the facts without the old containers of a move, without the containers that leave this host and have no data,
 * and with the mounted files that are yet to come.
 */
export function assume(present: Facts, { move, isComing }: Assumptions): Facts {
  const facts = move === null ? present : withoutOldContainers(present, move.host, move.services);
  const { placement, storage } = facts;
  // After the move, a container of a moved service is a second copy, which the plan must see.
  const moving = move?.host === placement.thisHost && !move.isDone ? move.services : [];
  const containers = facts.containers.filter(({ service }) => !moving.includes(service));
  const isDeparting = (container: ComposeContainer): boolean => {
    const service = enabledService(placement, container.service);
    return service !== undefined && !service.isLocal && !hasOwnData(facts, service);
  };
  const sources = [...storage.sources].map(([name, source]): [string, Source] => [
    name,
    source.content === 'empty' && isComing(name) ? { ...source, content: 'data' } : source,
  ]);
  return {
    ...facts,
    containers: containers.filter((container) => !isDeparting(container)),
    departing: containers.filter(isDeparting),
    storage: { ...storage, sources: new Map(sources) },
  };
}
