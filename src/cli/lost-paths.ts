/** Finds the hosts that a change of configuration has disconnected, by comparing what all hosts report before and after it. */
import { setTimeout as sleep } from 'node:timers/promises';
import { sharedProblems } from '../api/problems/explain.ts';
import { isPathUp, type Status } from '../api/status.ts';
import { configDifferences, type NetworkConfig, networkConfigFromJson } from '../config/network-config.ts';
import { shortList, TsflannelError } from '../lib/errors.ts';
import type { Context } from './context.ts';
import { readNetworkStatus } from './text/status-all.ts';

/** An agent needs 15 s to name the cause for a path that has never worked. */
const WAIT_MS = 20_000;
/** A tunnel whose settings have changed may count as up for this long, because of earlier probes. */
const OUTDATED_MS = 3_500;
const POLL_MS = 500;
const NAMED_MAX = 5;
const PATH_SETTINGS =
  /^(Encryption|Backend\.(Type|Fallback|VNI|Port|GBP|DirectRouting)|WireGuard\.(ListenPort|Mode|PSK))$/;

export interface LostPaths {
  readonly pairs: readonly (readonly string[])[];
  readonly causes: readonly { readonly text: string; readonly fix: string }[];
}

/** The statuses to compare with after a change to `config`; empty if that change concerns no path. */
export async function statusesBefore(context: Context, config: NetworkConfig): Promise<readonly Status[]> {
  const current = networkConfigFromJson((await context.ask('configGet', {})).data.config);
  const changes = current.ok ? configDifferences(current.config, config) : [];
  return changes.some(({ key }) => PATH_SETTINGS.test(key)) ? await readStatuses(context) : [];
}

/** A failure must not make the command fail, because the change may be committed already. */
async function readStatuses(context: Context): Promise<readonly Status[]> {
  try {
    return (await readNetworkStatus(context)).hosts.flatMap(({ status }) => status ?? []);
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return [];
  }
}

/** Waits until every path that was up `before` is up again; null if they are. */
export async function awaitPaths(context: Context, before: readonly Status[]): Promise<LostPaths | null> {
  const startMs = performance.now();
  for (let hasRemarked = false; before.length > 0; await sleep(POLL_MS)) {
    const waitedMs = performance.now() - startMs;
    const isLast = waitedMs >= Math.min(WAIT_MS, context.timeoutMs(WAIT_MS));
    const now = await readStatuses(context);
    const pairs = unprovenPairs(before, now, isLast || waitedMs > OUTDATED_MS);
    if (pairs.length === 0 && (now.length > 0 || isLast)) break;
    if (isLast) return { pairs, causes: newErrors(before, now) };
    if (waitedMs < OUTDATED_MS || hasRemarked) continue;
    context.output.remark('Waiting for the hosts to reach each other again.');
    hasRemarked = true;
  }
  return null;
}

function unprovenPairs(
  before: readonly Status[],
  now: readonly Status[],
  isSettled: boolean,
): LostPaths['pairs'] {
  const pairs = now.flatMap(({ node, peers }) => {
    const earlier = before.find((one) => one.node.id === node.id)?.peers.filter(({ path }) => isPathUp(path));
    const old = new Map(earlier?.map((peer) => [peer.id, peer]));
    const works = ({ id, path, since }: Status['peers'][number]): boolean =>
      isPathUp(path) && (isSettled || path === 'direct' || since !== old.get(id)?.since);
    return peers
      .filter((peer) => old.has(peer.id) && !works(peer))
      .map(({ name }) => [node.name, name].sort());
  });
  return [...new Map(pairs.map((pair) => [pair.join(), pair])).values()];
}

function newErrors(before: readonly Status[], now: readonly Status[]): LostPaths['causes'] {
  const known = new Set(before.flatMap(({ problems }) => problems.map(({ text }) => text)));
  return sharedProblems(now.map(({ node, problems }) => ({ name: node.name, problems })))
    .filter(({ severity, text }) => severity === 'error' && !known.has(text))
    .slice(0, NAMED_MAX)
    .map(({ text, fix }) => ({ text, fix }));
}

export function lostPathsText({ pairs, causes }: LostPaths, undo: string): string {
  const names = pairs.map((pair) => pair.join(' and '));
  return [
    `Warning: Since this change, containers cannot reach each other between ${shortList(names, NAMED_MAX)}.`,
    ...causes.map(({ text, fix }) => `${text}\n${fix}`),
    `To undo the change, run "${undo}".`,
  ].join('\n');
}
