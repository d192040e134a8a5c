/** The identity by which policies know a container, on any of its networks. Pure. */
import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { composeOf } from '../../services/catalog/local/compose.ts';
import { identityOf } from '../../services/catalog/local/identities.ts';
import { parseLabels } from '../../services/catalog/local/labels.ts';
import type { Endpoint } from './topology.ts';

export const identify: (endpoint: Endpoint) => ContainerIdentity = cached(({ container, addresses }) => {
  const { labels } = container;
  const { identity } = identityOf(container, composeOf(labels), parseLabels(labels).allowFrom);
  return { ...identity, address: addresses[0] };
});
