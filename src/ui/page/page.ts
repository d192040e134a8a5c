/**
 * The browser side of `tsflannel ui`. It waits for the next view of the network and redraws the sections that have changed. What
 * the user has typed, opened or focused is kept.
 */
import type { HostAnswer, RouteEntry } from '../../api/answers.ts';
import type { Conclusion } from '../../api/why.ts';
import type { CheckResult } from '../../diagnose/doctor/checks.ts';
import type { UserError } from '../../lib/errors.ts';
import { type HostView, MAP_HOSTS_MAX, type NamesView, type NetworkView } from '../network-view.ts';
import { poolPicture } from './address-pool.ts';
import { byId, type Child, count, html, nodes, table } from './dom.ts';
import { PATH_STYLES, pathCounts } from './path-kinds.ts';
import { pathMap } from './path-map.ts';
import { pathMatrix } from './path-matrix.ts';

const RETRY_MS = 1_000;

class QueryFailed extends Error {
  readonly refusal: Pick<UserError, 'text' | 'fix'>;

  constructor(refusal: Pick<UserError, 'text' | 'fix'>) {
    super(refusal.text);
    this.refusal = refusal;
  }
}

/** Queries the `tsflannel ui` server. Undefined if the network view has not changed. Throws QueryFailed. */
async function ask<T>(name: string, query: Readonly<Record<string, string>> = {}): Promise<T | undefined> {
  const response = await fetch(`${name}?${new URLSearchParams(query)}`).catch(() => {
    throw new QueryFailed({
      text: '"tsflannel ui" has stopped.',
      fix: 'Start it again and open the new URL.',
    });
  });
  if (response.status === 204) return undefined;
  if (response.status === 404)
    throw new QueryFailed({
      text: 'This URL is no longer valid.',
      fix: 'Open the URL that "tsflannel ui" printed.',
    });
  const document = await response.json();
  if (!response.ok) throw new QueryFailed(document);
  return document;
}

function userErrorOf(error: unknown): Pick<UserError, 'text' | 'fix'> {
  return error instanceof QueryFailed ? error.refusal : { text: String(error), fix: 'Reload the page.' };
}

let view: NetworkView | null = null;
const search = byId('search') as HTMLInputElement;
const searchText = (): string => search.value.trim().toLowerCase();

/** The data that each section was last drawn from, as JSON. */
const drawn = new Map<string, string>();

/** Redraws a section if its data has changed. The focus stays on the element with the same `data-focus`. */
function draw(id: string, from: unknown, make: () => readonly Child[]): void {
  const state = JSON.stringify(from);
  if (drawn.get(id) === state) return;
  drawn.set(id, state);
  const section = byId(id);
  const focused = document.activeElement?.getAttribute('data-focus');
  const scrolled = section.querySelector('.scroll')?.scrollTop ?? 0;
  const children = nodes(make());
  section.replaceChildren(...children);
  section.hidden = children.length === 0;
  section.querySelector('.scroll')?.scrollTo(0, scrolled);
  if (focused != null) section.querySelector<HTMLElement>(`[data-focus="${CSS.escape(focused)}"]`)?.focus();
}

function drawAll(): void {
  const network = view;
  if (network === null) return;
  const { hosts, problems, pool, leases, names, events, health, here } = network;
  const text = searchText();
  const summary = summaryOf(network);
  draw('summary', summary, () => [summary]);
  byId('summary').className = health;
  document.title = `${health === 'healthy' ? '' : '! '}tsflannel: ${hosts[here]?.name ?? ''}`;
  draw('problems', problems, () => problems.map(problem));
  draw(
    'paths',
    hosts.map(({ applied: _, ...host }) => host),
    () => pathSection(hosts),
  );
  draw('pool', [pool, leases, text], () => poolSection(network, text));
  draw('hosts', [hosts, leases, text], () => hostSection(network, text));
  if (text === '') drawNames(names, text);
  draw('events', events, () => eventSection(network));
}

function summaryOf({ health, hosts, term, committed }: NetworkView): string {
  const leader = hosts.find(({ role }) => role === 'leader')?.name ?? 'none';
  const voters = hosts.filter(({ role }) => role !== 'learner').length;
  const words = { healthy: 'Healthy', degraded: 'Something is wrong', 'no-quorum': 'No majority of voters' };
  const log = term === null ? '' : `, term ${term}, ${count(committed ?? 0, 'entry', 'entries')}`;
  return `${words[health]}: ${count(hosts.length, 'host')}, ${count(voters, 'voter')}, leader ${leader}${log}`;
}

function problem({ severity, text, fix, hosts }: NetworkView['problems'][number]): Element {
  const who = hosts.length > 5 ? count(hosts.length, 'host') : hosts.join(', ');
  return html(
    'article',
    { class: severity },
    html('p', {}, html('strong', {}, severity === 'error' ? '! ' : '? ', who), `: ${text}`),
    html('p', {}, fix),
  );
}

function pathSection(hosts: readonly HostView[]): readonly Child[] {
  const isSmall = hosts.length <= MAP_HOSTS_MAX;
  const used = PATH_STYLES.filter(({ letter }) => hosts.some(({ paths }) => paths.includes(letter)));
  return [
    html('h2', {}, 'Paths'),
    html(
      'p',
      { class: 'legend' },
      ...used.map(({ name, text }) => html('span', { class: `key ${name}` }, text)),
      isSmall ? '◉ leader, ⊙ other voters' : null,
    ),
    (isSmall ? pathMap : pathMatrix)(hosts, openHost),
  ];
}

function poolSection({ pool, leases }: NetworkView, text: string): readonly Child[] {
  const reserved = leases.filter(({ state }) => state !== 'active');
  const list =
    reserved.length === 0
      ? null
      : table(
          ['Subnet', 'Reserved for', 'State'],
          reserved.map(({ subnet, ipv6Subnet, host, state }) => [subnet ?? ipv6Subnet, host, state]),
        );
  if (pool === null)
    return [html('h2', {}, 'Subnets'), html('p', {}, `${count(leases.length, 'subnet')} in use`), list];
  const { cells, subnets, used } = poolPicture(pool, leases);
  return [
    html('h2', {}, 'Subnets'),
    html(
      'p',
      {},
      `${used.toLocaleString('en')} of ${count(subnets, 'subnet')} in use, from ${pool.first}/${pool.subnetLength}`,
    ),
    html(
      'div',
      { class: 'cells', role: 'img', 'aria-label': `${used} of ${subnets} subnets are in use` },
      ...cells.map((cell) => {
        const isFound = text !== '' && cell.text.toLowerCase().includes(text);
        const element = html('i', { class: `${cell.state}${isFound ? ' found' : ''}`, title: cell.text });
        if (cell.share > 0 && cell.share < 1) element.style.opacity = `${0.4 + 0.6 * cell.share}`;
        return element;
      }),
    ),
    list,
  ];
}

function hostSection({ hosts, leases, committed, here }: NetworkView, text: string): readonly Child[] {
  const leaseOf = new Map(leases.map((lease) => [lease.hostId, lease]));
  const rows = hosts.flatMap((host, at) => {
    const lease = leaseOf.get(host.id);
    const subnet = lease?.subnet ?? lease?.ipv6Subnet ?? 'none';
    const fields = [host.name, host.address ?? '', subnet];
    if (!fields.some((field) => field.toLowerCase().includes(text))) return [];
    const behind = committed === null || host.applied === null ? 0 : committed - host.applied;
    return [
      [
        html(
          'button',
          { type: 'button', 'data-focus': `host-${host.id}`, click: () => openHost(at) },
          host.name,
        ),
        host.address ?? '',
        lease === undefined ? subnet : `${subnet}${lease.state === 'active' ? '' : ` (${lease.state})`}`,
        `${host.role}${at === here ? ', this host' : ''}${behind > 100 ? `, ${behind} entries behind` : ''}`,
        html('span', { class: `mark ${host.health}` }, HEALTH_WORDS[host.health]),
        pathCounts(host),
      ],
    ];
  });
  return [
    html('h2', {}, 'Hosts'),
    rows.length === 0
      ? html('p', {}, 'No matching hosts.')
      : table(['Host', 'Address', 'Subnet', 'Role', 'Health', 'Paths to peers'], rows),
  ];
}

const HEALTH_WORDS: Readonly<Record<HostView['health'], string>> = {
  healthy: 'healthy',
  degraded: 'degraded',
  'no-quorum': 'no quorum',
  silent: 'no answer',
  old: 'older version',
};

function drawNames(names: NamesView, text: string): void {
  draw('names', [names, text], () => {
    const { total, shown } = names;
    const more = total > shown.length ? `, the first ${shown.length} are shown; search for others` : '';
    const rows = shown.map(({ names, nodeName, addresses, kind }) => [
      names.join(', '),
      nodeName,
      addresses.join(', '),
      kind,
    ]);
    return [
      html('h2', {}, 'Names'),
      html('p', {}, total === 0 ? 'No matching names.' : `${count(total, 'name')}${more}`),
      rows.length === 0 ? null : table(['Name', 'Host', 'Address', 'Kind'], rows),
    ];
  });
}

function eventSection({ events }: NetworkView): readonly Child[] {
  if (events.length === 0) return [];
  return [
    html('h2', {}, 'Recent events'),
    html(
      'ol',
      { class: 'scroll', tabindex: 0 },
      ...events.map(({ at, text }) =>
        html(
          'li',
          {},
          html(
            'time',
            { datetime: at },
            new Date(at).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'short' }),
          ),
          ` ${text}`,
        ),
      ),
    ),
  ];
}

/** The answer to the query `host`. Only the host that serves the web UI has `routes`. */
type HostDetails = HostAnswer & { readonly routes: readonly RouteEntry[] | null };

const dialog = byId('host') as HTMLDialogElement;

/** Opens the dialog with a host's own status. For the host that serves the web UI it also offers `why` and `doctor`. */
function openHost(at: number): void {
  const host = view?.hosts[at];
  if (host === undefined) return;
  const answer = html('div', {}, 'Querying the host…');
  const close = html('button', { type: 'button', class: 'close', click: () => dialog.close() }, 'Close');
  const isHere = at === view?.here;
  dialog.replaceChildren(
    html('header', {}, html('h2', {}, host.name), close),
    html('p', {}, `${host.address ?? ''}, ${host.role}, ${host.version ?? 'unknown version'}`),
    ...(isHere ? [whyForm(host.name), checksButton()] : []),
    answer,
  );
  dialog.showModal();
  ask<HostDetails>('host', { q: host.id }).then(
    (found) => answer.replaceChildren(...(found === undefined ? [] : hostDetails(found))),
    (error: unknown) => answer.replaceChildren(refused(error)),
  );
}

function hostDetails({ status, routes }: HostDetails): readonly Element[] {
  if (status === null) return [html('p', {}, 'The host is not responding.')];
  const { problems, peers, node } = status;
  const shownRoutes =
    routes === null || routes.length === 0 ? [] : [html('h3', {}, 'Routes'), routeTable(routes)];
  return [
    ...problems.map((one) => problem({ ...one, hosts: [node.name] })),
    html('h3', {}, 'Paths'),
    table(
      ['To', 'Address', 'Subnet', 'Path', 'Round trip', 'Lost', 'MTU'],
      peers.map(({ name, publicIp, publicIpv6, subnet, ipv6Subnet, path, reason, rttMs, loss, mtu }) => [
        name,
        publicIp ?? publicIpv6 ?? '',
        subnet ?? ipv6Subnet ?? '',
        reason === null ? path : html('span', { class: 'long' }, `${path}: ${reason}`),
        rttMs === null ? '' : `${rttMs} ms`,
        loss === null ? '' : `${Math.round(loss * 100)} %`,
        mtu,
      ]),
    ),
    ...shownRoutes,
  ];
}

function routeTable(routes: readonly RouteEntry[]): Element {
  return table(
    ['To', 'Via', 'Interface', 'State', 'Made by'],
    routes.map(({ dst, via, dev, state, owner }) => [dst, via, dev, state, owner]),
  );
}

function whyForm(name: string): Element {
  const answer = html('p', { role: 'status' });
  const address = html('input', {
    type: 'text',
    placeholder: 'db:5432 or 10.5.42.7',
    'aria-label': 'Address',
    maxlength: 200,
  });
  const submit = (event: Event): void => {
    event.preventDefault();
    answer.replaceChildren('Looking…');
    ask<Conclusion>('why', { q: address.value }).then(
      (found) => answer.replaceChildren(`${found?.text ?? ''} ${found?.fix ?? ''}`),
      (error: unknown) => answer.replaceChildren(refused(error)),
    );
  };
  return html(
    'form',
    { submit },
    html('label', {}, `Can containers on ${name} reach `, address),
    html('button', { type: 'submit' }, 'Find out'),
    answer,
  );
}

/** The checks of `tsflannel doctor`: Docker, the firewall, the kernel's settings. */
function checksButton(): Element {
  const answer = html('div', { role: 'status' });
  const check = (): void => {
    answer.replaceChildren('Checking…');
    ask<readonly CheckResult[]>('checks').then(
      (results = []) => {
        const found = results.flatMap(({ findings, title }) =>
          findings.map((one) => problem({ ...one, hosts: [title] })),
        );
        const passed = results.filter(({ state }) => state === 'ok').length;
        answer.replaceChildren(...found, html('p', {}, `${count(passed, 'check')} found nothing wrong.`));
      },
      (error: unknown) => answer.replaceChildren(refused(error)),
    );
  };
  return html(
    'div',
    {},
    html('button', { type: 'button', click: check }, 'Check Docker, firewall and kernel settings'),
    answer,
  );
}

function refused(error: unknown): Element {
  const { text, fix } = userErrorOf(error);
  return html('article', { class: 'error' }, html('p', {}, text), html('p', {}, fix));
}

search.addEventListener('input', () => {
  drawAll();
  const text = searchText();
  if (text === '') return;
  ask<NamesView>('names', { q: text }).then(
    (names) => {
      if (names !== undefined && text === searchText()) drawNames(names, text);
    },
    () => undefined, // ignored: the next poll for the network view shows the error
  );
});
dialog.addEventListener('click', (event) => {
  if (event.target === dialog) dialog.close();
});
// The matrix is a canvas, so it has to be redrawn when the colour scheme changes.
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => {
  drawn.delete('paths');
  drawAll();
});

async function follow(): Promise<void> {
  for (let version = ''; ; ) {
    try {
      const next = await ask<{ readonly version: string; readonly view: NetworkView }>('view', {
        after: version,
      });
      if (next === undefined) continue;
      ({ version, view } = next);
      document.body.classList.remove('stale');
      drawAll();
    } catch (error) {
      const { text, fix } = userErrorOf(error);
      draw('summary', text, () => [`${text} ${fix}`]);
      byId('summary').className = 'no-quorum';
      document.body.classList.add('stale');
      version = '';
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

await follow();
