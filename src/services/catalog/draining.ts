/**
 * Decides which containers of a drained host get no new connections: only those with a usable replica elsewhere, so
 * that draining never takes an application offline. Pure.
 */
import type { HostList } from '../../cluster/state/containers/host-list.ts';
import { groupKey } from '../../cluster/state/containers/label-changes.ts';
import type { SharedContainer } from '../../cluster/state/containers/shared-labels.ts';
import type { CatalogHost, HostedContainer } from './catalog.ts';
import { COMPOSE_SERVICE } from './local/compose.ts';

/**
 * Whether a host can take over from a drained host. A verified path is required: without one the host may be off, while
 * the drained host still works.
 */
export function canTakeOver({ isDrained, liveness }: CatalogHost): boolean {
  return !isDrained && (liveness === 'up' || liveness === 'agent-gone');
}

/** Whether a container can take the connections of its replicas on drained hosts. */
export function isSubstitute({ host, container }: HostedContainer): boolean {
  return canTakeOver(host) && container.healthy !== false;
}

/** The containers of drained hosts that proxies must not see. */
export function hiddenFromProxies(hosts: readonly CatalogHost[]): ReadonlySet<SharedContainer> {
  const drained = hosts.filter(({ isDrained }) => isDrained).flatMap(backendsOf);
  if (drained.length === 0) return new Set();
  const ready = hosts.filter(canTakeOver).flatMap(backendsOf).filter(isReady);
  const covered = new Set(ready.map(({ role }) => role));
  return new Set(drained.filter(({ role }) => covered.has(role)).map(({ container }) => container));
}

/** Whether a proxy sends requests to a backend. */
export function isReady({ container: { health } }: Backend): boolean {
  return health === null || health === 'healthy';
}

interface Backend {
  readonly container: SharedContainer;
  /** A key that is equal for containers that a proxy treats as replicas. */
  readonly role: string;
}

/**
 * A host's containers as backends of proxies. Replicas must have the same labels, because any label may
 * define a route. They also need the same name, because proxies derive routes from names: two applications
 * may both have just `traefik.enable`.
 */
export function backendsOf(host: HostList): readonly Backend[] {
  const serviceAt = new Map(host.containers.map(({ addresses, service }) => [addresses[0], service]));
  return host.groups.flatMap((group) =>
    group.containers.map((container) => {
      const name = group.labels[COMPOSE_SERVICE] ?? serviceAt.get(container.address) ?? container.name;
      return { container, role: `${groupKey(group)} ${name}` };
    }),
  );
}
