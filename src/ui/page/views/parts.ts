/** Small parts that all views use. */
import type { Container } from '../../../api/applications.ts';
import { duration } from '../../../lib/text/duration.ts';
import type { NetworkView } from '../../network-view.ts';
import { type Content, h } from '../element.ts';
import { type Cluster, lastSeen } from '../model/cluster.ts';
import { fullName } from '../model/flows.ts';
import { type Failure, lacksOwnAgent, type Outdated } from '../model/freshness.ts';
import { type Condition, containerCondition, type Tone } from '../model/health.ts';
import { detailsUrl, type Route } from '../model/route.ts';
import { containerKey, type Service } from '../model/services.ts';
import { timeText } from '../model/words.ts';

/** The status icon for `tone`. Without `label` it is decorative, for use beside a text that gives the status. */
export function mark(tone: Tone, label: string | null = null): Content {
  return h('i', { class: `mark ${tone}`, role: label && 'img', 'aria-label': label, title: label });
}

export function condition({ tone, text }: Condition): Content {
  return h('span', { class: `condition ${tone}` }, mark(tone), text);
}

export function tag(text: string): Content {
  return h('span', { class: 'tag' }, text);
}

export function quiet(...content: readonly Content[]): Content {
  return h('span', { class: 'quiet' }, content);
}

export function hostLink(route: Route, name: string): Content {
  return h('a', { key: name, href: detailsUrl(route, 'host', name) }, name);
}

export function serviceLink(route: Route, service: Service): Content {
  const { key, name } = service;
  return h('a', { key, href: detailsUrl(route, 'service', key) }, fullName({ name, service }));
}

export function containerLink(route: Route, container: Container, text = container.name): Content {
  const key = containerKey(container);
  const { tone, text: state } = containerCondition(container);
  const href = detailsUrl(route, 'container', key);
  return h('a', { key, href, class: `container ${tone}`, title: container.name }, mark(tone, state), text);
}

/** `last seen 10:42:07` for the first of these containers whose host is unreachable. */
export function lastSeenText(cluster: Cluster, containers: readonly Container[]): string | null {
  const time = lastSeen(cluster, containers.find(({ stale }) => stale)?.node.id ?? '');
  return time === null ? null : `last seen ${timeText(time)}`;
}

/** The first `max` items in a row that wraps, and the number of the others as a link to `href`, which shows all. */
export function some<T>(items: readonly T[], max: number, href: string, show: (item: T) => Content): Content {
  const more = items.length - max;
  return row(items.slice(0, max).map(show), more > 0 && h('a', { href }, `+${more} more`));
}

/** A row that wraps. */
export function row(...content: readonly Content[]): Content {
  return h('span', { class: 'row' }, content);
}

/** Shows the first `max` items, and the others on request. */
export function folded(items: readonly Content[], max: number, summary: string): Content {
  if (items.length <= max + 1) return items;
  return [items.slice(0, max), h('details', { class: 'more' }, h('summary', {}, summary), items.slice(max))];
}

export interface Column<T> {
  readonly title: string;
  readonly cell: (item: T) => Content;
  /** A minor column is left out where the table is narrow. */
  readonly isMinor?: true;
}

/** The default limit of a table's rows. A longer table makes updates slow, and nobody reads it. */
const ROWS_MAX = 100;

export function table<T>(
  items: readonly T[],
  keyOf: (item: T) => string,
  columns: readonly Column<T>[],
  rowsMax = ROWS_MAX,
): Content {
  const classOf = ({ isMinor }: Column<T>): string | null => (isMinor ? 'minor' : null);
  const header = columns.map((column) => h('th', { scope: 'col', class: classOf(column) }, column.title));
  const rows = items.slice(0, rowsMax).map((item) =>
    h(
      'tr',
      { key: keyOf(item) },
      columns.map((column) => h('td', { class: classOf(column) }, column.cell(item))),
    ),
  );
  return h(
    'div',
    { class: 'table' },
    h('table', {}, h('thead', {}, h('tr', {}, header)), h('tbody', {}, rows)),
    items.length > rowsMax &&
      h('p', { class: 'quiet' }, `The first ${rowsMax} of ${items.length} are shown.`),
  );
}

/** A list of names and values. Entries without a value are left out. */
export function facts(entries: Readonly<Record<string, Content>>): Content {
  const given = Object.entries(entries).filter(
    ([, value]) => value !== null && value !== false && value !== '',
  );
  return h(
    'dl',
    {},
    given.map(([name, value]) => [h('dt', { key: name }, name), h('dd', { key: name }, value)]),
  );
}

export function card(key: string, title: string, ...content: readonly Content[]): Content {
  return h('section', { key, class: `card ${key}`, 'aria-label': title }, h('h2', {}, title), content);
}

/** A titled section of the details panel. */
export function section(title: string, ...content: readonly Content[]): Content {
  return h('section', { key: title }, h('h3', {}, title), content);
}

/** A finding with what to do about it. */
export function note(tone: Tone, { text, fix }: Failure): Content {
  return h(
    'div',
    { class: `note ${tone}` },
    h('p', {}, mark(tone), text),
    fix !== '' && h('p', { class: 'quiet' }, fix),
  );
}

/** The warning that the data is not current, with its age. It names the host that an agent's error calls "this host". */
export function outdatedNote({ reason, sinceMs }: Outdated, network: NetworkView | null): Content {
  const origin =
    network !== null &&
    lacksOwnAgent(reason) &&
    `This page comes from ${network.hosts[network.here]?.name}. `;
  const age =
    sinceMs !== null &&
    `The data shown is from ${timeText(sinceMs)}, ${duration(Math.max(1_000, Date.now() - sinceMs))} ago.`;
  return h(
    'div',
    { class: 'note bad' },
    h('p', {}, mark('bad'), h('b', {}, 'Not updating. '), origin, reason.text),
    // A screen reader would otherwise read the age out every second.
    age && h('p', { 'aria-live': 'off' }, age),
    reason.fix !== '' && h('p', { class: 'quiet' }, reason.fix),
  );
}

export function emptyState(title: string, ...content: readonly Content[]): Content {
  return h('section', { key: 'empty', class: 'card empty' }, h('h2', {}, title), content);
}
