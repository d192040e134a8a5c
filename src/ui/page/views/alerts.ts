/**
 * The alerts shown above every view: each fault with the services that it affects, and the failing connections that
 * no fault explains.
 */

import { groupBy } from '../../../lib/collections/group-by.ts';
import type { Fault } from '../../faults.ts';
import { type Content, h } from '../element.ts';
import { type Flow, fullName, OUTCOME_WORDS, serverKey, targetText } from '../model/flows.ts';
import { affectedServices, unexplainedFailures } from '../model/impact.ts';
import { detailsUrl, formatRoute, NO_FILTER, type Route } from '../model/route.ts';
import { isComposeService, type Service } from '../model/services.ts';
import { isOnlyAgentDown } from '../model/silence.ts';
import { count, distinct } from '../model/words.ts';
import { folded, hostLink, mark, quiet, row, serviceLink, some } from './parts.ts';
import type { Screen } from './screen.ts';

const SHOWN_MAX = 3;
const FOLDED_MAX = 100;
const NAMES_MAX = 6;
const STILL_CONNECTED = 'Only the agent is missing. Running containers there stay connected.';

export function alerts(screen: Screen): Content {
  const { faults } = screen.network;
  const failures = unexplainedFailures(screen.cluster.flows, faults);
  const cards = faults.slice(0, FOLDED_MAX).map((fault) => faultCard(screen, fault));
  const targets = groupBy(failures, (flow) => `${serverKey(flow)} ${flow.cause?.text ?? flow.outcome}`);
  const rows = [...targets.values()].slice(0, FOLDED_MAX).map((flows) => failureRow(screen, flows));
  // Failing connections come after errors, and before warnings.
  const errors = Math.min(SHOWN_MAX, faults.filter(({ severity }) => severity === 'error').length);
  return h(
    'section',
    { class: 'alerts', 'aria-label': 'Problems' },
    cards.slice(0, errors),
    failures.length > 0 &&
      h(
        'article',
        { class: 'alert bad failures' },
        h('h2', {}, mark('bad'), count(failures.length, 'failing connection')),
        folded(rows, SHOWN_MAX, `${rows.length - SHOWN_MAX} more`),
      ),
    cards.slice(errors, SHOWN_MAX),
    cards.length > SHOWN_MAX &&
      h(
        'details',
        { class: 'more' },
        h('summary', {}, count(faults.length - SHOWN_MAX, 'more problem')),
        h('div', { class: 'alerts' }, cards.slice(SHOWN_MAX)),
      ),
  );
}

function faultCard({ route, cluster, silences }: Screen, fault: Fault): Content {
  const { code, severity, title, text, fix, hosts, impact } = fault;
  const tone = severity === 'error' ? 'bad' : 'warn';
  const services = affectedServices(fault, cluster);
  const allHosts = formatRoute({ ...route, ...NO_FILTER, view: 'hosts' });
  const hostLinks = some(hosts, NAMES_MAX, allHosts, (name) => hostLink(route, name));
  return h(
    'article',
    { key: `${code} ${hosts[0]}`, class: `alert fault ${tone}` },
    h('h2', {}, mark(tone, severity), title),
    h('p', {}, text),
    impact.kind === 'none' &&
      isOnlyAgentDown(hosts, silences, cluster.flows) &&
      h('p', { key: 'connected' }, STILL_CONNECTED),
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
  if (services.length <= NAMES_MAX) return row(services.map((service) => serviceLink(route, service)));
  const all = formatRoute({ ...route, ...NO_FILTER, view: 'applications' });
  return some([...groupBy(services, ({ app }) => app.key).values()], NAMES_MAX, all, (same) => {
    const [{ app }] = same;
    const href = formatRoute({ ...route, ...NO_FILTER, view: 'applications', app: app.key });
    const noun = same.some(isComposeService) ? 'Compose service' : 'container';
    return h('a', { key: app.key, href }, app.name, ' ', quiet(`(${count(same.length, noun)})`));
  });
}

/** The flows that fail at one server for one reason. */
function failureRow({ route }: Screen, flows: readonly [Flow, ...Flow[]]): Content {
  const [{ key, server, cause }] = flows;
  const clients = distinct(flows.map(({ client }) => fullName(client)));
  const from = clients.length > SHOWN_MAX ? count(clients.length, 'client') : clients.join(', ');
  const name = `${from} → ${targetText(fullName(server), flows)}`;
  return h(
    'p',
    { key, class: 'failure' },
    h(
      'span',
      {},
      h('span', { class: 'ends' }, name),
      quiet(distinct(flows.map(({ outcome }) => OUTCOME_WORDS[outcome])).join(', ')),
      cause !== undefined && h('span', { class: 'cause' }, cause.text),
    ),
    h('a', { class: 'button', href: detailsUrl(route, 'flow', key), 'aria-label': `Why? ${name}` }, 'Why?'),
  );
}
