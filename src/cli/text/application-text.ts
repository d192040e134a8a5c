/** Formats the output of `ps` and `connections`, and filters it by their argument. Pure. */
import type {
  ApplicationHost,
  Applications,
  Connection,
  ConnectionEnd,
  Container,
  Outcome,
} from '../../api/applications.ts';
import { BRIDGE_TRAFFIC, hostsHidingTraffic } from '../../api/bridge-traffic.ts';
import { endName, isCut, isFailing } from '../../api/connections.ts';
import type { ServiceEntry } from '../../api/networks.ts';
import { commandWord } from '../../api/problems/definition.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { shortList } from '../../lib/errors.ts';
import { type Column, fittedTable } from './fitted-table.ts';
import { count, duration, fromNow, type Paint, wrap } from './format.ts';

/** The most hosts that a note names. It counts the others. */
const NAMED_HOSTS_MAX = 5;
const CAUSES_MAX = 10;

/** The containers with this name, id, service, project, host, network, DNS name or address. */
export function selectContainers(containers: readonly Container[], text: string): readonly Container[] {
  const wanted = text.toLowerCase();
  return containers.filter(({ name, id, service, project, node, networks }) =>
    [
      name,
      id,
      service,
      project,
      node.name,
      ...networks.flatMap((one) => [one.name, ...one.names, ...one.addresses]),
    ].some((each) => each?.toLowerCase() === wanted),
  );
}

/** The services with this name, network, project or address. */
export function selectServices({ services = [] }: Applications, text?: string): readonly ServiceEntry[] {
  return services.filter(({ name, network, project, address }) =>
    [undefined, name, network.toLowerCase(), project, address].includes(text?.toLowerCase()),
  );
}

export function hasHost({ hosts }: Applications, text: string): boolean {
  return hosts.some(({ name }) => name.toLowerCase() === text.toLowerCase());
}

/** The connections of the containers that `selectContainers` finds, or of the host or address; null if nothing has that name. */
export function selectConnections(all: Applications, text: string): readonly Connection[] | null {
  const { containers, connections } = all;
  const wanted = text.toLowerCase();
  const keys = new Set(selectContainers(containers, text).map(({ node, name }) => `${node.id} ${name}`));
  const isWanted = ({ kind, node, name, address }: ConnectionEnd): boolean =>
    [name, node?.name, address].some((each) => each?.toLowerCase() === wanted) ||
    (kind === 'container' && keys.has(`${node?.id} ${name}`));
  const selected = connections.filter(
    ({ client, server, service, lookup, unavailableHost }) =>
      isWanted(client) ||
      isWanted(server) ||
      [service, lookup, unavailableHost?.name.toLowerCase()].includes(wanted),
  );
  const isKnown = keys.size > 0 || hasHost(all, text) || selectServices(all, text).length > 0;
  return isKnown || selected.length > 0 ? selected : null;
}

/** The table of `ps`. Names and addresses are never cut, because users paste them into other commands. */
export function containerTable(containers: readonly Container[], paint: Paint): string {
  const columns: readonly Column<Container>[] = [
    { title: 'NAME', lines: ({ name }) => [name] },
    { title: 'HOST', lines: ({ node }) => [node.name] },
    { title: 'IMAGE', lines: ({ image }) => [shortImage(image)], shrinks: 'extra' },
    { title: 'STATUS', lines: (one) => [statusOf(one)], paint: (text, one) => paint[colourOf(one)](text) },
    { title: 'NETWORK', lines: ({ networks }) => networks.map(({ name }) => name) },
    { title: 'ADDRESS', lines: ({ networks }) => networks.map(({ addresses }) => addresses[0] ?? '-') },
  ];
  const hasImages = containers.some(({ image }) => image !== null);
  return fittedTable(
    columns.filter(({ title }) => hasImages || title !== 'IMAGE'),
    containers,
  );
}

/** An image without its registry, path and digest. */
function shortImage(image: string | null): string {
  if (image?.startsWith('sha256:')) return image.slice(7, 19);
  return image?.replace(/@.*/, '').replace(/.*\//, '') ?? '-';
}

function statusOf({ state, health, exitCode, stale, unavailable }: Container): string {
  if (unavailable) return 'unavailable';
  if (stale) return 'unknown';
  return state === 'stopped' && exitCode !== null ? `exited (${exitCode})` : (health ?? state);
}

function colourOf({ state, health, exitCode, stale }: Container): keyof Paint {
  if (stale) return 'warn';
  if (health === 'unhealthy' || state === 'restarting' || (exitCode ?? 0) !== 0) return 'bad';
  return state === 'running' && health !== 'starting' ? 'good' : 'warn';
}

export function containerCount(containers: readonly Container[]): string {
  const hosts = new Set(containers.map(({ node }) => node.id));
  const states = groupBy(containers, (one) =>
    one.stale || one.health === 'unhealthy' ? statusOf(one) : one.state,
  );
  const parts = [...states]
    .sort(([, a], [, b]) => b.length - a.length)
    .map(([state, all]) => `${all.length} ${state}`);
  return wrap(
    `${count(containers.length, 'container')} on ${count(hosts.size, 'host')}: ${parts.join(', ')}`,
  );
}

const OUTCOME_WORDS: Readonly<Record<Outcome, string>> = {
  established: 'ok',
  'no-reply': 'no reply',
  refused: 'refused',
  dropped: 'dropped',
  unresolved: 'no address',
};

export function connectionTable(connections: readonly Connection[], paint: Paint): string {
  const colour = (one: Connection): keyof Paint =>
    one.outcome === 'established' && !isCut(one) ? 'good' : isFailing(one) ? 'bad' : 'warn';
  return fittedTable(
    [
      { title: 'CLIENT', lines: ({ client }) => [endText(client)], shrinks: 'cut' },
      { title: 'SERVER', lines: serverLines, shrinks: 'cut' },
      { title: 'PORT', lines: (one) => [portText(one)] },
      { title: 'COUNT', lines: (one) => [String(one.count)] },
      {
        title: 'STATE',
        lines: (one) => [isCut(one) ? 'cut' : OUTCOME_WORDS[one.outcome]],
        paint: (text, one) => paint[colour(one)](text),
      },
      ...(connections.some(({ ageSeconds }) => ageSeconds !== null) ? [LAST_ATTEMPT] : []),
    ],
    connections,
  );
}

const LAST_ATTEMPT: Column<Connection> = {
  title: 'LAST',
  lines: ({ ageSeconds }) =>
    ageSeconds === null ? [] : [ageSeconds ? `${duration(ageSeconds * 1_000)} ago` : 'now'],
  shrinks: 'extra',
};

function serverLines({ server, service, lookup, formerServer }: Connection): readonly string[] {
  if (lookup !== undefined) return [lookup];
  if (formerServer !== undefined) return [endText(server), `  formerly ${formerServer}`];
  if (service === undefined) return [endText(server)];
  return [`service ${service}`, ...(server.node === null ? [] : [`  ${endText(server)}`])];
}

function endText(end: ConnectionEnd): string {
  if (end.kind === 'host') return `host ${endName(end)}`;
  return end.node === null ? endName(end) : `${endName(end)}@${end.node.name}`;
}

function portText({ protocol, port, publishedPort, lookup }: Connection): string {
  if (lookup !== undefined) return 'DNS';
  return port === null
    ? protocol
    : `${publishedPort === null ? '' : `${publishedPort}->`}${port}/${protocol}`;
}

/** The causes of the first failures with their fixes, each once. */
export function causeNotes(connections: readonly Connection[]): readonly string[] {
  const texts = new Set(connections.flatMap(({ cause }) => (cause ? `${cause.text} ${cause.fix}` : [])));
  const shown = [...texts].slice(0, CAUSES_MAX).map((text) => wrap(text));
  const omitted = texts.size - shown.length;
  return omitted === 0 ? shown : [...shown, `${count(omitted, 'more cause')}; select with a name.`];
}

/** One note for each unreachable host, which replaces the rows of the connections that it affects. */
export function absentHostNotes(connections: readonly Connection[]): readonly string[] {
  const byHost = groupBy(connections, ({ unavailableHost }) => unavailableHost?.name);
  return [...byHost].flatMap(([host, all]) => {
    if (host === undefined) return [];
    const failing = all.filter(isFailing);
    const clients = distinctList(failing.map(({ client }) => endName(client)));
    const servers = distinctList(failing.map((one) => one.lookup ?? one.service ?? endName(one.server)));
    const effect = failing.length > 0 ? `${clients} cannot reach ${servers} on` : 'Connections were cut with';
    const command = `tsflannel connections ${commandWord(host, 'HOST')}`;
    return wrap(
      `${effect} ${host}, which is not responding. "${command}" lists the ${count(all.length, 'affected connection')}.`,
    );
  });
}

function distinctList(names: readonly string[]): string {
  return shortList([...new Set(names)].sort());
}

/** The command that explains the first failure between containers; none if there is no such failure. */
export function whyHint(connections: readonly Connection[], restricted: boolean): readonly string[] {
  const failed = connections.find(
    (one) =>
      isFailing(one) &&
      one.client.kind === 'container' &&
      one.server.kind === 'container' &&
      !one.publishedPort &&
      // For an unknown name, `why` could select another application's container with that very name.
      (one.lookup === undefined || one.server.node !== null),
  );
  const to = failed?.lookup ?? failed?.server.address;
  if (!failed?.client.node || !failed.client.address || !to) return [];
  const { client, server, protocol, port } = failed;
  const target = protocol === 'tcp' ? `${to.includes(':') ? `[${to}]` : to}:${port}` : to;
  // The id is shorter than a long name, and safe to paste into a shell.
  const { name, id } = failed.client.node;
  const host = /^[\w.-]{1,16}$/.test(name) ? name : id.slice(0, 8);
  const command = `  tsflannel why ${target} --from ${client.address}${restricted ? '' : ` --host ${host}`}`;
  return [
    `${wrap(`To see why ${endName(client)} cannot reach ${endName(server)}, run${restricted ? ` on ${name}` : ''}:`)}\n${command}`,
  ];
}

/** Notes on what is missing from the listing, and why. Hosts with the same note share one line. */
export function hostNotes({ hosts, truncated }: Applications): readonly string[] {
  const notes = hosts.flatMap((host) => notesOf(host).map((note) => ({ note, name: host.name })));
  const lines = [...groupBy(notes, ({ note }) => note)].map(([note, all]) => `${hostNames(all)}: ${note}`);
  const isCutHere = truncated && !hosts.some((host) => host.truncated);
  const lost = hosts.filter(({ offline, drained }) => offline && !drained);
  const reachesNobody = lost.length > 1 && hosts.filter(({ offline }) => !offline).length === 1;
  return [
    ...lines,
    ...(reachesNobody ? ['This host reaches no other. Check its own network connection first.'] : []),
    ...(isCutHere ? ['The list has reached its size limit, and is incomplete.'] : []),
  ].map((line) => wrap(line));
}

/** Says on which hosts the traffic of the `chosen` containers is partly invisible, and how to see it. */
export function bridgeNote(all: Applications, chosen: readonly Container[]): readonly string[] {
  const hosts = hostsHidingTraffic(all, chosen);
  if (hosts.length === 0) return [];
  const { text, fix, commands, sideEffects } = BRIDGE_TRAFFIC;
  return [
    wrap(`${hostNames(hosts)}: ${text} ${fix}`),
    ...commands.map((line) => `  ${line}`),
    wrap(sideEffects),
  ];
}

function hostNames(hosts: readonly { readonly name: string }[]): string {
  const names = hosts.slice(0, NAMED_HOSTS_MAX).map(({ name }) => name);
  return `${names.join(', ')}${hosts.length > names.length ? ` and ${hosts.length - names.length} more` : ''}`;
}

function notesOf({ state, drained, lastSeen, truncated, warnings }: ApplicationHost): readonly string[] {
  const absence = drained ? 'In maintenance' : 'Not responding';
  if (state === 'unreachable')
    return [`${absence}${lastSeen === null ? '' : `, last seen ${fromNow(lastSeen)}`}.`];
  if (state === 'old') return ['Runs an older version, which reports only the DNS names of its containers.'];
  const notes = [...warnings];
  if (drained) notes.push('Drained, so replicas on other hosts get the new connections.');
  if (truncated) notes.push('A limit was reached, so the list is incomplete.');
  return notes;
}
