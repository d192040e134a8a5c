/**
 * Waits for the paths between hosts to recover after a change of configuration. Reports the paths that were lost and
 * the hosts that did not respond.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { HostAnswer } from '../api/answers.ts';
import { configDifferences, type NetworkConfig, networkConfigFromJson } from '../config/network-config.ts';
import { mapLimited } from '../lib/async/map-limited.ts';
import { shortList, TsflannelError } from '../lib/errors.ts';
import type { Context } from './context.ts';
import { PathComparison, type PathFindings, type Reports } from './path-comparison.ts';
import { ASKED_AT_ONCE } from './text/status-all.ts';

/** The longest wait for the paths. An agent needs 15 s to name the cause for a path that has never worked. */
const WAIT_MS = 20_000;
/** How long a tunnel whose settings have changed may still count as up because of earlier probes. */
const OUTDATED_MS = 3_500;
const POLL_MS = 500;
/** The most pairs, and the most hosts, that the text names. The JSON document has all. */
const NAMED_MAX = 50;
const PATH_SETTINGS =
  /^(Encryption|Backend\.(Type|Fallback|VNI|Port|GBP|DirectRouting)|WireGuard\.(ListenPort|Mode|PSK))$/;
const NO_RESPONSE: HostAnswer = { status: null, reason: 'silent' };

/** The hosts' status reports before the configuration changes to `config`; null if the change affects no path. */
export async function reportsBefore(context: Context, config: NetworkConfig): Promise<Reports | null> {
  const current = networkConfigFromJson((await context.ask('configGet', {})).data.config);
  const changes = current.ok ? configDifferences(current.config, config) : [];
  return changes.some(({ key }) => PATH_SETTINGS.test(key)) ? await readReports(context) : null;
}

async function readReports(context: Context): Promise<Reports> {
  const members = await orElse(context.ask('members', {}), null);
  return await mapLimited(members?.data ?? [], ASKED_AT_ONCE, async ({ id, name }) => {
    const response = await orElse(context.ask('hostStatus', { id }), NO_RESPONSE);
    return { id, name, ...response };
  });
}

/**
 * The result of a query, or `fallback` if it fails. The command must not fail then, because the change may be committed
 * already.
 */
async function orElse<T>(query: Promise<T>, fallback: T): Promise<T> {
  try {
    return await query;
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return fallback;
  }
}

/** Waits until every path that was up `before` is up again, or the time is over. */
export async function awaitPaths(context: Context, before: Reports): Promise<PathFindings> {
  const comparison = new PathComparison(before);
  const limitMs = Math.min(WAIT_MS, context.timeoutMs(WAIT_MS));
  const startMs = performance.now();
  let hasRemarked = false;
  for (;;) {
    const waitedMs = performance.now() - startMs;
    const isSettled = waitedMs > OUTDATED_MS;
    comparison.add(await readReports(context), isSettled);
    if (waitedMs >= limitMs || comparison.isRestored()) return comparison.findings();
    if (isSettled && !hasRemarked) {
      context.output.remark('Waiting for the hosts to reach each other again.');
      hasRemarked = true;
    }
    await sleep(POLL_MS);
  }
}

/** The warning about lost paths and unreachable hosts; null if there are none. */
export function pathsWarning({ unreachable, silentHosts }: PathFindings, undo: string): string | null {
  const lines: string[] = [];
  if (unreachable !== undefined) {
    const pairs = unreachable.pairs.map((pair) => pair.join(' and '));
    lines.push(
      `Warning: Since this change, containers cannot reach each other between ${shortList(pairs, NAMED_MAX)}.`,
      ...unreachable.causes.map(({ text, fix }) => `${text}\n${fix}`),
    );
  }
  if (silentHosts !== undefined)
    lines.push(
      `Warning: ${shortList(silentHosts, NAMED_MAX)} did not respond, so not all paths were checked. Check them with "tsflannel status --all".`,
    );
  if (unreachable !== undefined) lines.push(`To undo the change, run "${undo}".`);
  return lines.length === 0 ? null : lines.join('\n');
}
