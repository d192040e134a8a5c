/** `member drain` and `member resume`: take a host out of service for maintenance, and put it back. */
import { setTimeout as delay } from 'node:timers/promises';
import type { DrainChange } from '../../api/answers.ts';
import type { MissingPart } from '../../api/drain.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { EXIT, type ExitCode, shortList } from '../../lib/errors.ts';
import type { CommandSpec } from '../command-tree.ts';
import type { Context } from '../context.ts';
import { DEFAULT_WAIT_MS } from '../options.ts';
import { wrap } from '../text/format.ts';

const NAMED_MAX = 20;
/**
 * How long clients may still use a withdrawn replica. Traefik applies changes every two seconds, and DNS caches, which
 * round up to whole seconds, take no longer. One second is added.
 */
const CACHE_MS = 3_000;

export const drain: CommandSpec = {
  usage: 'drain [host]',
  summary: 'send new connections to replicas on other hosts; use it before maintenance',
  examples: ['tsflannel member drain           this host', 'tsflannel member drain host-b'],
  run: (context, [node]) => setDrained(context, node ?? null, true),
};

export const resume: CommandSpec = {
  usage: 'resume [host]',
  summary: 'send new connections to a drained host again',
  examples: ['tsflannel member resume           this host', 'tsflannel member resume host-b'],
  run: (context, [node]) => setDrained(context, node ?? null, false),
};

async function setDrained(context: Context, node: string | null, drained: boolean): Promise<ExitCode> {
  const change = await context.ask('memberDrain', { node, drained }, context.timeoutMs(DEFAULT_WAIT_MS));
  if (change.withdrawn.length > 0) await delay(CACHE_MS);
  const lines = sentencesOf(change).map((sentence) => wrap(sentence));
  context.output.report({ document: change, text: lines.join('\n') });
  return change.unconfirmed.length === 0 ? EXIT.ok : EXIT.timeout;
}

function sentencesOf(change: DrainChange): readonly string[] {
  const { node, drained, unconfirmed, neededForQuorum, incomplete } = change;
  const sentences = drained
    ? [`${node.name} is drained`, ...effectSentences(change)]
    : [`${node.name} is in service`, ...resumeSentences(change)];
  if (incomplete)
    sentences.push(
      `Warning: the containers of ${node.name} could not all be checked. "tsflannel ps" shows why.`,
    );
  if (neededForQuorum)
    sentences.push(
      `Warning: without ${node.name}, too few voters are in service for a quorum. ` +
        'Containers stay connected while it is off, but changes to the cluster fail.',
    );
  if (unconfirmed.length > 0) {
    const names = unconfirmed.map(({ name }) => name);
    sentences.push(
      `Not confirmed by ${shortList(names, NAMED_MAX)}, where containers may still ` +
        `${drained ? 'use' : 'avoid'} ${node.name}. Check "tsflannel status --all", then run this command again.`,
    );
  }
  return sentences;
}

function resumeSentences({ node, notRunning = [], incomplete }: DrainChange): readonly string[] {
  if (notRunning === null) return ['This host does not know what ran at the drain. Check "tsflannel ps".'];
  if (notRunning.length === 0) return [];
  const advice = `Start them on ${node.name}. Only containers with a restart policy return after a reboot.`;
  return [`Running at the drain, but not now: ${notRunning.join(', ')}`, ...(incomplete ? [] : [advice])];
}

/**
 * The sentences that say what a drain affects. Lists of the names, containers and ports that become unavailable with
 * the host are never shortened.
 */
function effectSentences({
  withdrawn,
  remaining,
  missing = [],
  numberedNames = [],
  forwardedPorts = [],
}: DrainChange): readonly string[] {
  const sentences: string[] = [];
  const replaced = withdrawn.filter((name) => !remaining.includes(name));
  if (replaced.length > 0) sentences.push(`Replicas take over from: ${shortList(replaced, NAMED_MAX)}`);
  if (numberedNames.length > 0)
    sentences.push(`Numbered names that no replica has: ${numberedNames.join(', ')}`);
  const inUse = remaining.map((name) => {
    const part = missing.find(({ container }) => container === name);
    return part === undefined ? name : missingText(part, withdrawn.includes(name));
  });
  if (inUse.length > 0)
    sentences.push(`Still in use, with no healthy replica elsewhere: ${inUse.join(', ')}`);
  const published = missing
    .filter(({ ports }) => ports.length > 0)
    .map(({ container, ports }) => `${container} (${ports.join(', ')})`);
  if (published.length > 0)
    sentences.push(`Published ports that close with the host: ${published.join(', ')}`);
  const forwarded = forwardedPorts.map(({ port, role }) => `${port} (last ${role} host)`);
  if (forwarded.length > 0)
    sentences.push(`Forwarded ports that close with the host: ${forwarded.join(', ')}`);
  return sentences;
}

/**
 * Describes the DNS names and proxy routes that are lost with a container, as in `pg-db-1 (pg2, primary on shop)`. A
 * container that loses only its own name gets no details.
 */
function missingText({ container, names, routes }: MissingPart, isPartlyReplaced: boolean): string {
  const needsNames = isPartlyReplaced || names.some(({ name }) => name !== container.toLowerCase());
  const shown = needsNames ? names : [];
  const parts = [...groupBy(shown, ({ network }) => network)].map(
    ([network, all]) => `${all.map(({ name }) => name).join(', ')} on ${network}`,
  );
  if (routes) parts.push('proxy routes');
  return parts.length === 0 ? container : `${container} (${parts.join('; ')})`;
}
