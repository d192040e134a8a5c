/** `ps` and `connections`: the containers of all hosts, and who talks to whom. */

import { setTimeout as sleep } from 'node:timers/promises';
import type { Applications } from '../../api/applications.ts';
import { isFailing, lacksReplica } from '../../api/connections.ts';
import { denialCause, suggestLabels } from '../../api/denials.ts';
import { suggestExceptions } from '../../api/egress-suggestions.ts';
import { EXIT, type ExitCode } from '../../lib/errors.ts';
import type { CommandSpec } from '../command-tree.ts';
import type { Context } from '../context.ts';
import { withoutMisdirected } from '../misdirected-denials.ts';
import { switchOption } from '../options.ts';
import {
  absentHostNotes,
  bridgeNote,
  causeNotes,
  connectionTable,
  containerCount,
  containerTable,
  hasHost,
  hostNotes,
  selectConnections,
  selectContainers,
  selectServices,
  whyHint,
} from '../text/application-text.ts';
import { denialNotes, formerServerNotes, selectDenials, suggestionText } from '../text/denial-text.ts';
import { egressNotes, exceptionText, selectEgressDenials } from '../text/egress-text.ts';
import { count, wrap } from '../text/format.ts';
import { serviceTables } from '../text/service-text.ts';
import { type WatchedReport, watchReports } from '../text/watch.ts';

const WATCH = switchOption('watch', 'show the list again whenever it changes');
const SUGGEST = switchOption('suggest', 'print the labels and --allow-to that would permit what was denied');
const ALL = { ...switchOption('all', 'has no effect: stopped containers are always listed'), short: 'a' };
const POLL_MS = 1_000;
const PAUSE_MS_MIN = 300;
/**
 * The pause between the two queries of a single listing. Hosts see some refused connections only while they are being
 * queried.
 */
const LISTEN_MS = 1_000;
const WATCH_HINT =
  'If a refused connection is missing from this list, run the command with --watch, and then try to connect again.';

interface Listing extends WatchedReport {
  /** False if nothing matches the name given on the command line. */
  readonly isFound: boolean;
}

export const ps: CommandSpec = {
  usage: 'ps [name]',
  summary: 'list the containers of all hosts',
  options: [WATCH, ALL],
  examples: [
    'tsflannel ps',
    'tsflannel ps shop       of one project, service, network or host',
    'tsflannel ps --watch',
  ],
  run: (context, [name]) => show(context, () => listContainers(context, name)),
};

export const connections: CommandSpec = {
  usage: 'connections [name]',
  summary: 'show which containers talk to each other, and which attempts fail',
  options: [WATCH, SUGGEST],
  examples: [
    'tsflannel connections',
    'tsflannel connections db       of one container, service, project or host',
    'tsflannel connections --watch',
    'tsflannel connections --suggest',
  ],
  async run(context, [name]) {
    if (!context.flags.isOn(WATCH)) {
      await context.ask('applications', { withConnections: true });
      await sleep(LISTEN_MS);
    }
    const list = context.flags.isOn(SUGGEST) ? listSuggestions : listConnections;
    return await show(context, () => list(context, name));
  },
};

async function show(context: Context, list: () => Promise<Listing>): Promise<ExitCode> {
  if (context.flags.isOn(WATCH)) {
    await watchReports(context, list, (readMs) => Math.max(PAUSE_MS_MIN, POLL_MS - readMs));
    return EXIT.ok;
  }
  const listing = await list();
  context.output.report(listing);
  return listing.isFound ? EXIT.ok : EXIT.failed;
}

async function listContainers(context: Context, name: string | undefined): Promise<Listing> {
  const all = await context.ask('applications', { withConnections: false });
  const containers = name === undefined ? all.containers : selectContainers(all.containers, name);
  const services = selectServices(all, name);
  const isFound = name === undefined || containers.length + services.length > 0 || hasHost(all, name);
  const { connections: _, removed: _removed, ...document } = { ...all, containers, services };
  const hasContainers = containers.length > 0;
  const tables = [
    ...(hasContainers ? [containerTable(containers, context.output.paint)] : []),
    ...serviceTables(services),
  ];
  const text = layOut(context, tables.join('\n\n') || (isFound ? 'No containers.' : notFound(name)), [
    ...(hasContainers ? [containerCount(containers)] : []),
    ...hostNotes(all),
  ]);
  return { document, text, steady: document, isFound };
}

async function listConnections(context: Context, name: string | undefined): Promise<Listing> {
  const all = await context.ask('applications', { withConnections: true });
  const selected = name === undefined ? all.connections : selectConnections(all, name);
  const shown = selected ?? [];
  const denials = selectDenials(all, name);
  const egressDenials = selectEgressDenials(all, name);
  const isFound = selected !== null || denials.length + egressDenials.length > 0;
  const {
    containers: _,
    removed: _removed,
    ...document
  } = { ...all, connections: shown, denials, egressDenials };
  const folded = new Set(
    shown.filter(({ unavailableHost: host }) => host && host.name.toLowerCase() !== name?.toLowerCase()),
  );
  // Connections that involve an unavailable host are summarised in a note, unless `name` is that host. They also keep
  // their row if they fail because a service had its only replicas on that host.
  const rows = shown.filter((one) => !folded.has(one) || (lacksReplica(one) && isFailing(one)));
  const none = isFound
    ? `No connections${folded.size > 0 ? ' between available hosts' : ''}.`
    : notFound(name);
  const text = layOut(context, rows.length === 0 ? none : connectionTable(rows, context.output.paint), [
    ...absentHostNotes([...folded]),
    ...causeNotes(rows.filter((one) => !folded.has(one) && one.cause?.code !== 'policy-denied')),
    ...denialNotes(denials),
    ...egressNotes(egressDenials),
    ...hostNotes(all),
    ...bridgeNote(all, name === undefined ? all.containers : selectContainers(all.containers, name)),
    ...learnerNote(all),
    ...(selected === null || context.flags.isOn(WATCH) ? [] : [wrap(WATCH_HINT)]),
    ...whyHint(rows, all.restricted),
  ]);
  const steady = {
    ...document,
    connections: shown.map((one) => ({ ...one, count: 0, ageSeconds: 0, cause: one.cause?.code })),
    denials: denials.map(({ client, server, port }) => `${client} ${server} ${port}`).sort(),
    egressDenials: egressDenials.map(({ client, to, port }) => `${client} ${to} ${port}`).sort(),
  };
  return { document, text, steady, isFound };
}

/** The listing of `connections --suggest`. The text is YAML, so its notes are comments. */
async function listSuggestions(context: Context, name: string | undefined): Promise<Listing> {
  const all = await context.ask('applications', { withConnections: true });
  const { hosts, truncated, restricted } = all;
  const denials = selectDenials(all, name);
  const { intended, warnings } = await withoutMisdirected(context, denials, all.containers);
  const suggestions = suggestLabels(intended);
  const egressDenials = selectEgressDenials(all, name);
  const egressSuggestions = suggestExceptions(egressDenials, all);
  const exceptions = egressSuggestions.map((each) => exceptionText(each, egressDenials));
  const isFound =
    name === undefined || denials.length + egressDenials.length > 0 || selectConnections(all, name) !== null;
  const unfixable = denials.filter(
    ({ missingEntry, formerServer }) => missingEntry === null && !formerServer,
  );
  const notes = [
    ...warnings.map((warning) => wrap(warning)),
    ...unfixable.map((denial) => wrap(denialCause(denial).text)),
    ...formerServerNotes(denials),
    ...hostNotes(all),
    ...learnerNote(all),
  ];
  const comments = notes.map((note) => note.replace(/^/gm, '# '));
  const text = layOut(context, isFound ? suggestionText(suggestions, exceptions) : notFound(name), comments);
  return {
    document: {
      suggestions,
      egressSuggestions,
      warnings,
      denials,
      egressDenials,
      hosts,
      truncated,
      restricted,
    },
    text,
    steady: { suggestions, egressSuggestions },
    isFound,
  };
}

function notFound(name = ''): string {
  return wrap(
    `No container, service, project, network or host is named ${JSON.stringify(name.slice(0, 64))}.`,
  );
}

function learnerNote({ restricted }: Applications): readonly string[] {
  const text = 'This host is a learner, so it shows only its own connections. A voter shows all.';
  return restricted ? [wrap(text)] : [];
}

/** A table with notes below it. A watched one is cut to the terminal's height, so that its top stays visible. */
function layOut({ flags, output, terminal }: Context, table: string, notes: readonly string[]): string {
  const below = notes.length === 0 ? [] : ['', ...notes.flatMap((note) => note.split('\n'))];
  const lines = table.split('\n');
  const height = (flags.isOn(WATCH) && output.isTerminal && terminal.stdout.rows) || Number.POSITIVE_INFINITY;
  const room = Math.max(3, height - below.length - 1);
  if (lines.length <= room) return [...lines, ...below].join('\n');
  const more = `${count(lines.length - room + 1, 'more line')}; select with a name.`;
  return [...lines.slice(0, room - 1), more, ...below].join('\n');
}
