/**
 * Tells a stopped agent from a lost host. Both stop responding at once, but the path to a lost host counts as working
 * until enough probes have failed. Pure.
 */
import { isFailing } from '../../../api/connections.ts';
import type { NetworkView } from '../../network-view.ts';
import type { Flow } from './flows.ts';
import { isWorking, kindOf } from './path-kinds.ts';

/** The hosts whose agent does not respond although this host's path to them counts as working, by name. */
export type Silences = ReadonlyMap<string, Silence>;

interface Silence {
  /** When the page first saw that, as Unix time. */
  readonly sinceMs: number;
  /** Whether it has lasted so long that probes would have found a dead path. */
  readonly isPathVerified: boolean;
}

/** The silences after the server has sent or confirmed `view` at `nowMs`. */
export function followSilences(before: Silences, view: NetworkView, nowMs: number): Silences {
  const own = view.hosts[view.here];
  const silent = view.hosts.filter(
    ({ health }, at) => health === 'silent' && own !== undefined && isWorking(kindOf(own, at)),
  );
  return new Map(
    silent.map(({ name }) => {
      const sinceMs = before.get(name)?.sinceMs ?? nowMs;
      return [name, { sinceMs, isPathVerified: nowMs - sinceMs >= view.deadPathMs }];
    }),
  );
}

/** Whether only the agents of these hosts are missing: their paths are verified, and no attempt there lacks a reply. */
export function isOnlyAgentDown(
  hosts: readonly string[],
  silences: Silences,
  flows: readonly Flow[],
): boolean {
  const unanswered = flows.filter((flow) => flow.outcome === 'no-reply' && isFailing(flow));
  const servers = new Set(
    unanswered.flatMap(({ connections }) => connections.map(({ server }) => server.node?.name)),
  );
  return hosts.every((name) => silences.get(name)?.isPathVerified && !servers.has(name));
}
