/** The target of a DNS name: a container, a host or a service. Pure. */
import type { NamedContainer } from '../../../cluster/state/containers/names.ts';
import { DOMAIN } from '../../../config/domain.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { CatalogHost, HostedContainer, Service } from '../../catalog/catalog.ts';
import { projectOfContainer } from '../../catalog/local/compose.ts';

export type ContainerTarget = HostedContainer & { readonly kind: 'container' };

export type Target =
  | ContainerTarget
  | { readonly kind: 'host'; readonly host: CatalogHost }
  | { readonly kind: 'service'; readonly service: Service };

/** The host of a container, or the host itself. A service has none. */
export function hostOf(target: Target): CatalogHost | null {
  return target.kind === 'service' ? null : target.host;
}

export function containerOf(target: Target): NamedContainer | null {
  return target.kind === 'container' ? target.container : null;
}

/** The containers on a named network that a target stands for: itself, or a service's replicas. */
export function tasksOf(target: Target): readonly ContainerTarget[] {
  if (target.kind === 'service')
    return target.service.replicas.map((each) => ({ kind: 'container', ...each }));
  return target.kind === 'container' && target.container.network !== undefined ? [target] : [];
}

export function isReachable(target: Target): boolean {
  return hostOf(target)?.liveness !== 'lost';
}

export function addressesOf(target: Target): readonly Ip[] {
  if (target.kind === 'service') return [target.service.address];
  return target.kind === 'host' ? target.host.addresses : target.container.addresses;
}

export function namesOf(target: Target): readonly string[] {
  if (target.kind === 'service') return [target.service.name];
  if (target.kind === 'host') return target.host.names;
  return [...target.container.names, ...(target.container.aliases ?? [])];
}

export function fullName(target: Target): string {
  const own = target.kind === 'host' ? undefined : namesOf(target)[0];
  const parts = [own, hostOf(target)?.names.at(-1), DOMAIN];
  return parts.filter((part) => part !== undefined).join('.');
}

/** The id of a target's named network; undefined on the shared network and for a host. */
export function networkIdOf(target: Target): string | undefined {
  return target.kind === 'service' ? target.service.network : containerOf(target)?.network;
}

/**
 * The Compose project that was announced for a target; null if it has none, undefined if none was announced.
 */
export function announcedProject(target: Target): string | null | undefined {
  return target.kind === 'service' ? target.service.project : containerOf(target)?.project;
}

/** Like `announcedProject`, with a guess for the containers of hosts that announce no projects. */
export function projectOf(target: Target): string | null | undefined {
  return target.kind === 'container'
    ? projectOfContainer(target.container)
    : (announcedProject(target) ?? null);
}
