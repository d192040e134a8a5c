/** The first screen: a map and a table for each application, or a tile for each if there are many. */

import { BRIDGE_TRAFFIC, hostsHidingTraffic } from '../../../api/bridge-traffic.ts';
import { isFailing } from '../../../api/connections.ts';
import { groupBy } from '../../../lib/group-by.ts';
import { type Content, h } from '../element.ts';
import { type Flow, flowCondition, fullName, targetKey, targetText, worstFirst } from '../model/flows.ts';
import { type Condition, groupCondition, rank } from '../model/health.ts';
import { detailsUrl, formatRoute, NO_FILTER, type Route } from '../model/route.ts';
import {
  type Application,
  containersOf,
  filterApplications,
  hostsOf,
  networksOf,
  type Service,
} from '../model/services.ts';
import { count } from '../model/words.ts';
import { denialList } from './denials.ts';
import {
  condition,
  containerLink,
  emptyState,
  folded,
  lastSeenText,
  mark,
  quiet,
  some,
  table,
  tag,
} from './parts.ts';
import { portsCard } from './ports.ts';
import type { Screen } from './screen.ts';
import { serviceMap } from './service-map.ts';

/** Applications become tiles when they are more than this, and have more services than this. */
const MAPS_MAX = 4;
const MAPPED_SERVICES_MAX = 30;
const TILES_MAX = 120;
const NETWORK_LINKS_MAX = 6;

export function applicationsView(screen: Screen): Content {
  const { route, cluster } = screen;
  const ports = route.app === '' && portsCard(screen.network.ports);
  if (cluster.containers.length === 0) return [noContainers(), ports, blindSpots(screen)];
  const chosen = cluster.applications.filter(({ key }) => route.app === '' || key === route.app);
  const found = filterApplications(chosen, route.q, route.network);
  const outgoing = groupBy(cluster.flows, ({ client }) => client.key);
  const flowsOf = ({ key }: Service): readonly Flow[] => outgoing.get(key) ?? [];
  return [
    toolbar(screen, found),
    found.length === 0 &&
      emptyState(
        'No matching services',
        h('p', {}, h('a', { href: formatRoute({ ...route, ...NO_FILTER }) }, 'Show all applications')),
      ),
    found.length > MAPS_MAX && found.flatMap(({ services }) => services).length > MAPPED_SERVICES_MAX
      ? [
          tiles(route, found, flowsOf),
          bridgeNote(
            screen,
            found.flatMap(({ services }) => services),
          ),
        ]
      : found.map((application) => applicationCard(screen, application, flowsOf)),
    ports,
    blindSpots(screen),
  ];
}

type FlowsOf = (client: Service) => readonly Flow[];

function noContainers(): Content {
  return emptyState(
    'No containers yet',
    h('p', {}, 'Start one on any host. It appears here at once, with its connections.'),
    h(
      'pre',
      {},
      'docker run -d --name web --network tsflannel nginx\ndocker run --rm --network tsflannel busybox wget -qO- web',
    ),
    h(
      'p',
      {},
      quiet('Give a Compose application a network of its own with "tsflannel network create NAME".'),
    ),
  );
}

function toolbar({ route, cluster }: Screen, found: readonly Application[]): Content {
  const networks = networksOf(cluster.containers);
  if (networks.length < 2 && route.app === '' && route.network === '') return null;
  const choice = (text: string, network: string): Content =>
    h(
      'a',
      {
        key: network,
        class: 'choice',
        href: formatRoute({ ...route, app: '', network }),
        'aria-current': route.app === '' && route.network === network && 'true',
      },
      text,
    );
  const links = networks.map((name) => choice(name, name));
  return h(
    'nav',
    { class: 'toolbar', 'aria-label': 'Networks' },
    route.app === ''
      ? [
          choice('All networks', ''),
          folded(links, NETWORK_LINKS_MAX, `${links.length - NETWORK_LINKS_MAX} more`),
        ]
      : h('a', { href: formatRoute({ ...route, app: '' }) }, '← All applications'),
    found.length > 1 &&
      h('span', { class: 'quiet total' }, sizeText(found.flatMap(({ services }) => services))),
  );
}

function sizeText(services: readonly Service[]): string {
  const containers = containersOf(services);
  const hosts = hostsOf(containers);
  return `${count(services.length, 'service')} · ${count(containers.length, 'container')} · ${count(hosts.length, 'host')}`;
}

function applicationCondition({ services }: Application, flowsOf: FlowsOf): Condition {
  const failing = services.flatMap(flowsOf).filter(isFailing).length;
  return failing > 0
    ? { tone: 'bad', text: count(failing, 'failing connection') }
    : groupCondition(containersOf(services));
}

function applicationCard(screen: Screen, application: Application, flowsOf: FlowsOf): Content {
  const { key, name, isProject, networks, services } = application;
  return h(
    'section',
    { key, class: 'card application', 'aria-label': name },
    h(
      'header',
      {},
      h('h2', {}, name),
      condition(applicationCondition(application, flowsOf)),
      isProject && some(networks, 4, (network) => tag(`network ${network}`)),
      h('span', { class: 'quiet total' }, sizeText(services)),
    ),
    serviceMap(screen, application),
    bridgeNote(screen, services),
    denialList(screen.cluster.denials ?? [], application),
    serviceTable(screen, services, flowsOf),
  );
}

/** Says that lines may be missing between these services, where, and how to see them. */
function bridgeNote({ cluster }: Screen, services: readonly Service[]): Content {
  const hosts = hostsHidingTraffic(cluster, containersOf(services));
  if (hosts.length === 0) return null;
  const names = hosts.map(({ name }) => name).join(', ');
  const { text, fix, commands, sideEffects } = BRIDGE_TRAFFIC;
  return h(
    'details',
    { key: 'bridge', class: 'more bridge-note' },
    h(
      'summary',
      {},
      `Connections within ${hosts.length === 1 ? `host ${names}` : count(hosts.length, 'host')} are not shown`,
    ),
    h('p', {}, `${names}: ${text} ${fix}`),
    h('pre', {}, commands.join('\n')),
    h('p', {}, sideEffects),
  );
}

function serviceTable({ route, cluster }: Screen, services: readonly Service[], flowsOf: FlowsOf): Content {
  const target = (flows: readonly [Flow, ...Flow[]]): Content => {
    const [{ key, client, server }] = flows;
    const name = server.service?.app.key === client.service?.app.key ? server.name : fullName(server);
    const { tone, text } = flowCondition(flows[0]);
    const link = {
      key: targetKey(flows[0]),
      href: detailsUrl(route, 'flow', key),
      class: tone === 'bad' && tone,
    };
    return h('a', link, (tone === 'bad' || tone === 'stale') && mark(tone, text), targetText(name, flows));
  };
  const targets = (service: Service): readonly (readonly [Flow, ...Flow[]])[] => [
    ...groupBy(worstFirst(flowsOf(service)), targetKey).values(),
  ];
  const byHealth = services.toSorted((a, b) => rank(a.condition.tone) - rank(b.condition.tone));
  // Rows keep their places, unless the table is so long that its end is cut off.
  return table(services.length > 50 ? byHealth : services, ({ key }) => key, [
    {
      title: 'Service',
      cell: ({ key, name, addresses }) => [
        h('a', { class: 'name', href: detailsUrl(route, 'service', key) }, name),
        addresses.map((entry) => h('div', { class: 'quiet' }, `${entry.name} at ${entry.address}`)),
      ],
    },
    {
      title: 'Health',
      cell: (service) =>
        h(
          'span',
          { class: 'row' },
          condition(service.condition),
          quiet(lastSeenText(cluster, service.containers)),
        ),
    },
    {
      title: 'Containers on',
      cell: ({ containers }) => some(containers, 4, (each) => containerLink(route, each, each.node.name)),
    },
    { title: 'Talks to', cell: (service) => some(targets(service), 4, target) },
  ]);
}

function tiles(route: Route, applications: readonly Application[], flowsOf: FlowsOf): Content {
  const rated = applications
    .map((application) => ({ ...application, state: applicationCondition(application, flowsOf) }))
    .sort((a, b) => rank(a.state.tone) - rank(b.state.tone));
  const shown = rated.slice(0, TILES_MAX).map(({ key, name, services, state }) =>
    h(
      'a',
      { key, class: `card tile ${state.tone}`, href: formatRoute({ ...route, app: key }) },
      h('header', {}, h('h2', {}, name), condition(state)),
      quiet(sizeText(services)),
      some(services, 8, (each) =>
        h('span', { key: each.key }, mark(each.condition.tone, each.condition.text), each.name),
      ),
    ),
  );
  const more = rated.length - shown.length;
  return [
    h('div', { class: 'tiles' }, shown),
    more > 0 && h('p', {}, quiet(`${count(more, 'more application')}. Search to find them.`)),
  ];
}

/** Says where the picture is incomplete. */
function blindSpots({ cluster: { hosts, truncated, restricted } }: Screen): Content {
  const warnings = hosts.flatMap(({ name, state, warnings }) =>
    (state === 'old' ? ['This version reports no connections. Upgrade it.'] : warnings).map((text) => ({
      name,
      text,
    })),
  );
  const texts = [
    restricted &&
      'This host is a learner, so it sees only connections of its own containers. A voter sees all.',
    truncated && 'Some containers or connections are missing, because a limit was reached.',
    ...[...groupBy(warnings, ({ text }) => text)].map(
      ([text, same]) =>
        `${same.length > 3 ? count(same.length, 'host') : same.map(({ name }) => name).join(', ')}: ${text}`,
    ),
  ];
  return h(
    'footer',
    {},
    texts.map((text) => text && h('p', {}, mark('stale'), text)),
  );
}
