/** What this host tells the cluster about the names and services of its containers. Pure. */
import {
  ADDRESSES_MAX,
  compareContainers,
  type NamedContainer,
} from '../../../cluster/state/containers/names.ts';
import type { ServiceId } from '../../../cluster/state/networks/service-addresses.ts';
import { NAMES_PER_CONTAINER_MAX } from '../../../config/limits.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import type { Attachment, LocalContainer } from './local-container.ts';

/** The containers as the cluster records them, once for each network, in the order of their addresses. */
export const published: (containers: readonly LocalContainer[]) => readonly NamedContainer[] = cached(
  (containers) => containers.flatMap(recordsOf).sort(compareContainers),
);

const recordsOf = cached((container: LocalContainer): readonly NamedContainer[] => {
  if (!container.isRunning || !container.isPublished) return [];
  return container.attachments
    .filter(({ names, addresses }) => names.length > 0 && addresses.length > 0)
    .map((attachment) => recordOf(container, attachment));
});

function recordOf(container: LocalContainer, attachment: Attachment): NamedContainer {
  const { project, isHealthy, service } = container;
  const { names, aliases, addresses, network } = attachment;
  return {
    names: names.slice(0, NAMES_PER_CONTAINER_MAX),
    ...(aliases.length > 0 && { aliases: aliases.slice(0, NAMES_PER_CONTAINER_MAX) }),
    addresses: addresses.slice(0, ADDRESSES_MAX),
    project,
    ...(network !== undefined && { network }),
    ...(network !== undefined && service !== null && { service }),
    ...(!isHealthy && { healthy: false }),
  };
}

/** The services of these containers, running or not. */
export function localServices(containers: readonly LocalContainer[]): readonly ServiceId[] {
  return containers.flatMap(({ service: name, attachments }) =>
    attachments.flatMap(({ network }) => (name === null || network === undefined ? [] : { network, name })),
  );
}
