/** The connections to or from an application that a policy has denied, or would deny in an audit. */
import type { Denial } from '../../../api/applications.ts';
import { type Content, h } from '../element.ts';
import type { Application } from '../model/services.ts';
import { count } from '../model/words.ts';
import { condition, table } from './parts.ts';

export function denialsOf(
  all: readonly Denial[],
  { name, isProject, services }: Application,
): readonly Denial[] {
  const isMember = (end: string): boolean =>
    isProject ? end.startsWith(`${name}/`) : services.some((service) => end === `/${service.name}`);
  return all.filter(({ client, server }) => isMember(client) || isMember(server));
}

export function denialList(denials: readonly Denial[]): Content {
  if (denials.length === 0) return null;
  const keyOf = ({ network, client, server, protocol, port }: Denial): string =>
    `${network} ${client} ${server} ${protocol} ${port}`;
  return h(
    'details',
    { key: 'denials', class: 'more bridge-note' },
    h('summary', {}, `${count(denials.length, 'connection')} without permission in the last week`),
    table(
      denials.toSorted((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1)),
      keyOf,
      [
        { title: 'Client', cell: ({ client }) => client },
        {
          title: 'Server',
          cell: ({ server, formerServer }) =>
            formerServer ? `${server}, at the former address of ${formerServer}` : server,
        },
        { title: 'Port', cell: ({ port, protocol }) => (port === null ? 'ping' : `${port}/${protocol}`) },
        {
          title: 'Policy',
          cell: ({ enforced, network }) =>
            condition({
              tone: enforced ? 'bad' : 'warn',
              text: `${enforced ? 'enforced' : 'audit'} on ${network}`,
            }),
        },
        { title: 'Missing entry', cell: ({ missingEntry }) => missingEntry && h('code', {}, missingEntry) },
      ],
    ),
    h('p', {}, '"tsflannel connections --suggest" prints the labels that would permit them.'),
  );
}
