/** The card that lists the forwarded ports, with their state on each entry host. */
import type { PortView } from '../../port-view.ts';
import { type Content, h } from '../element.ts';
import { condition, row, table, tag } from './parts.ts';

export function portsCard(ports: readonly PortView[]): Content {
  if (ports.length === 0) return null;
  return h(
    'section',
    { key: 'forwarded ports', class: 'card', 'aria-label': 'Forwarded ports' },
    h('header', {}, h('h2', {}, 'Forwarded ports')),
    table(ports, ({ port, entries }) => `${port} ${entries[0]}`, [
      { title: 'Port', cell: ({ port }) => port },
      { title: 'On', cell: ({ entries }) => row(entries.map(tag)) },
      { title: 'State', cell: ({ tone, text }) => condition({ tone, text }) },
      { title: 'Details', cell: ({ details }) => details },
    ]),
  );
}
