/** The card that lists the forwarded ports, with their state on each entry host. */
import type { PortView } from '../../port-view.ts';
import { type Content, h } from '../element.ts';
import { condition, folded, row, table, tag } from './parts.ts';

const ENTRIES_MAX = 4;

export function portsCard(ports: readonly PortView[]): Content {
  if (ports.length === 0) return null;
  return h(
    'section',
    { key: 'forwarded ports', class: 'card', 'aria-label': 'Forwarded ports' },
    h('header', {}, h('h2', {}, 'Forwarded ports')),
    table(ports, ({ port, entries }) => `${port} ${entries[0]}`, [
      { title: 'Port', cell: ({ port }) => port },
      {
        title: 'On',
        cell: ({ entries }) =>
          row(folded(entries.map(tag), ENTRIES_MAX, `${entries.length - ENTRIES_MAX} more`)),
      },
      { title: 'State', cell: ({ tone, text }) => condition({ tone, text }) },
      { title: 'Details', cell: ({ details }) => details },
    ]),
  );
}
