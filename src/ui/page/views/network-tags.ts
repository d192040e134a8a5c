/** A tag for each network of an application, with the restrictions that apply on that network. */
import type { NamedNetworkView } from '../../network-view.ts';
import { type Content, h } from '../element.ts';
import { type Application, containersOf } from '../model/services.ts';
import { row } from './parts.ts';

export function networkTags(
  named: readonly NamedNetworkView[],
  { networks, services }: Application,
): Content {
  const attached = containersOf(services).flatMap((container) => container.networks);
  const tags = networks.map((name) => {
    const [network, ...namesakes] = named.filter((each) => each.name === name);
    // Show no restrictions for an ambiguous name: a local network, or one that is being removed, can have the same
    // name without the restrictions.
    const isAmbiguous =
      namesakes.length > 0 || attached.some((each) => each.name === name && each.kind !== 'named');
    return { name, restrictions: network === undefined || isAmbiguous ? '' : restrictionText(network) };
  });
  tags.sort((a, b) => Number(a.restrictions === '') - Number(b.restrictions === ''));
  return row(
    tags.map(({ name, restrictions }) =>
      h('span', { key: name, class: 'tag' }, name, restrictions && [': ', h('b', {}, restrictions)]),
    ),
  );
}

function restrictionText({ internal, policy, egress }: NamedNetworkView): string {
  const parts: string[] = [];
  if (policy !== 'open') parts.push(`policy ${policy}`);
  if (internal) parts.push('internal');
  else if (egress !== 'all') parts.push(`egress ${egress}`);
  return parts.join(', ');
}
