/** The identities of this host's containers by their addresses, on networks of any kind. Pure. */
import { cached } from '../../../lib/collections/immutable.ts';
import type { EngineContainer } from '../../../runtime/containers/containers.ts';
import { composeOf } from '../../catalog/local/compose.ts';
import { identityOf } from '../../catalog/local/identities.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';
import type { Senders } from './egress-records.ts';

export const identitiesByAddress: (containers: readonly EngineContainer[]) => Senders['containers'] = cached(
  (containers) => {
    const owners = containers.filter(
      ({ state, networkOwner }) => state !== 'stopped' && networkOwner === null,
    );
    const entries = owners.flatMap((container) => {
      const identity = plainIdentity(container);
      return container.endpoints.flatMap(({ addresses }) => addresses.map((ip) => [ip, identity] as const));
    });
    return new Map(entries);
  },
);

/** A container's identity without its `allow-from` list. */
export const plainIdentity: (container: EngineContainer) => LocalContainer['identity'] = cached(
  (container) => identityOf(container, composeOf(container.labels), null).identity,
);
