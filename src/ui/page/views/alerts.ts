/** What is broken, above every view: each fault with the services that it affects, and the other failing connections. */

import { groupBy } from '../../../lib/group-by.ts';
import type { Fault } from '../../faults.ts';
import { type Content, h } from '../element.ts';
import { type Flow, fullName, OUTCOME_WORDS } from '../model/flows.ts';
import { affectedServices, unexplainedFailures } from '../model/impact.ts';
import { detailsUrl, formatRoute, NO_FILTER, type Route } from '../model/route.ts';
import type { Service } from '../model/services.ts';
import { count } from '../model/words.ts';
import { folded, hostLink, mark, quiet, serviceLink, some } from './parts.ts';
import type { Screen } from './screen.ts';

const SHOWN_MAX = 3;
const FOLDED_MAX = 100;
const NAMES_MAX = 6;

export function alerts(screen: Screen): Content {
  const { faults } = screen.network;
  const failures = unexplainedFailures(screen.cluster.flows, faults);
  const cards = faults.slice(0, FOLDED_MAX).map((fault) => faultCard(screen, fault));
  const rows = failures.slice(0, FOLDED_MAX).map((flow) => failureRow(screen, flow));
  return h(
    'section',
    { class: 'alerts', 'aria-label': 'Problems' },
    cards.slice(0, SHOWN_MAX),
    failures.length > 0 &&
      h(
        'article',
        { class: 'alert bad failures' },
        h('h2', {}, mark('bad'), count(failures.length, 'failing connection')),
        folded(rows, SHOWN_MAX, `${failures.length - SHOWN_MAX} more`),
      ),
    cards.length > SHOWN_MAX &&
      h(
        'details',
        { class: 'more' },
        h('summary', {}, count(faults.length - SHOWN_MAX, 'more problem')),
        h('div', { class: 'alerts' }, cards.slice(SHOWN_MAX)),
      ),
  );
}

function faultCard({ route, cluster }: Screen, fault: Fault): Content {
  const { code, severity, title, text, fix, hosts, impact } = fault;
  const tone = severity === 'error' ? 'bad' : 'warn';
  const services = affectedServices(fault, cluster);
  const hostLinks = some(hosts, NAMES_MAX, (name) => hostLink(route, name));
  return h(
    'article',
    { key: `${code} ${hosts[0]}`, class: `alert fault ${tone}` },
    h('h2', {}, mark(tone, severity), title),
    h('p', {}, text),
    services.length > 0 &&
      h(
        'p',
        { key: 'affected', class: 'affected' },
        h('b', {}, impact.kind === 'local' ? 'May affect' : 'Affects'),
        affected(route, services),
      ),
    h(
      'details',
      { class: 'more' },
      h(
        'summary',
        {},
        `What to do (${hosts.length === 1 ? `host ${hosts[0]}` : count(hosts.length, 'host')})`,
      ),
      h('p', {}, fix),
      h('p', {}, h('b', {}, 'Open'), hostLinks),
    ),
  );
}

/** Names the services, or their applications if they are many. */
function affected(route: Route, services: readonly Service[]): Content {
  if (services.length <= NAMES_MAX)
    return some(services, NAMES_MAX, (service) => serviceLink(route, service));
  return some([...groupBy(services, ({ app }) => app.key).values()], NAMES_MAX, (same) => {
    const [{ app }] = same;
    const href = formatRoute({ ...route, ...NO_FILTER, view: 'applications', app: app.key });
    return h('a', { key: app.key, href }, app.name, ' ', quiet(`(${count(same.length, 'service')})`));
  });
}

function failureRow({ route }: Screen, flow: Flow): Content {
  const { key, client, server, port, outcome } = flow;
  const name = `${fullName(client)} → ${fullName(server)}:${port}`;
  return h(
    'p',
    { key, class: 'failure' },
    h('span', {}, h('span', { class: 'ends' }, name), quiet(OUTCOME_WORDS[outcome])),
    h('a', { class: 'button', href: detailsUrl(route, 'flow', key), 'aria-label': `Why? ${name}` }, 'Why?'),
  );
}
