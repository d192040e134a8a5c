/**
 * Ends a failure once its client has connected to the same server and port. Pure.
 *
 * Conntrack does not record when a connection began, and traffic on an old connection proves nothing: a stateful
 * firewall, or a server that has closed its listening socket, rejects only new ones. So a success is a connection that
 * the previous read did not have. Without such a read, it is one that both ends have closed since the failure.
 */
import { type Container, FAILURE_SECONDS } from '../../api/applications.ts';
import type { Flow } from '../../api/flow.ts';
import type { Listeners } from '../../api/why.ts';
import { type FlowTable, flowKey, type Replies } from './flow-table.ts';
import { listensAt } from './refusal.ts';

/** How much the time of one attempt may vary between reads, because ages are whole seconds. */
const ROUNDING_MS = 1_200;

/** `ended`: a success has followed the failure. `unordered`: a connection works, but may have begun before. */
type Verdict = 'ended' | 'unordered';

export class Recoveries {
  #previous: { readonly replies: ReadonlyMap<string, Replies>; readonly atMs: number } | null = null;
  /** The verdicts with the time of the attempt that they concern. The kernel may list it longer than the success. */
  readonly #verdicts = new Map<string, { readonly verdict: Verdict; readonly attemptMs: number }>();

  /** The flows of a new read, without the failures that have ended. */
  currentFlows({ flows, replies }: FlowTable, hasAllEntries: boolean, nowMs: number): readonly Flow[] {
    for (const [key, { attemptMs }] of this.#verdicts)
      if (nowMs - attemptMs > FAILURE_SECONDS * 1_000 + ROUNDING_MS) this.#verdicts.delete(key);

    const current = flows.flatMap((flow): readonly Flow[] => {
      const verdict = this.#verdictOn(flow, replies, nowMs);
      if (verdict === 'ended') return [];
      return [verdict === 'unordered' ? { ...flow, mayHaveEnded: true } : flow];
    });
    this.#previous = hasAllEntries ? { replies, atMs: nowMs } : null;
    return current;
  }

  #verdictOn(flow: Flow, replies: ReadonlyMap<string, Replies>, nowMs: number): Verdict | null {
    const { client, server, outcome, ageSeconds } = flow;
    if (ageSeconds === null) return null;
    const key = flowKey(client, server, flow);
    const attemptMs = nowMs - ageSeconds * 1_000;
    const known = this.#verdicts.get(`${outcome} ${key}`);
    const earlier = known && attemptMs < known.attemptMs + ROUNDING_MS ? known.verdict : null;
    const seen = replies.get(key);
    if (earlier === 'ended' || seen === undefined) return earlier;
    const verdict = this.#compare(key, seen, ageSeconds, nowMs);
    if (verdict !== null) this.#verdicts.set(`${outcome} ${key}`, { verdict, attemptMs });
    return verdict ?? earlier;
  }

  #compare(key: string, seen: Replies, ageSeconds: number, nowMs: number): Verdict | null {
    const before = this.#previous?.replies.get(key);
    const oldPorts = new Set([before?.openPorts ?? [], before?.otherPorts ?? []].flat());
    const isNew = (port: number): boolean => !oldPorts.has(port);
    if (seen.closed.some(({ port, seconds }) => isNew(port) && seconds < ageSeconds)) return 'ended';
    if (this.#previous === null) return seen.idleSeconds <= ageSeconds ? 'unordered' : null;

    const sinceRead = (nowMs - this.#previous.atMs) / 1_000;
    // A connection that is still open gets the benefit of the rounding, because a server that stops closes them all.
    if (seen.openPorts.some(isNew))
      return sinceRead < ageSeconds + ROUNDING_MS / 1_000 ? 'ended' : 'unordered';
    return seen.otherPorts.some(isNew) && sinceRead < ageSeconds ? 'ended' : null;
  }
}

/**
 * Whether the server has started, or has begun to listen, since a failure. That decides a failure with
 * `mayHaveEnded`, as when the client had reconnected before the first read.
 */
export function hasServerReturned(
  { server: ip, port, outcome, ageSeconds }: Pick<Flow, 'server' | 'port' | 'outcome' | 'ageSeconds'>,
  server: Container | undefined,
  listeners: Listeners | undefined,
  nowMs: number,
): boolean {
  if (ip === null || server?.state !== 'running') return false;
  // A host whose agent is stopped cannot show its listeners, and the working connection is then the only evidence.
  if (outcome === 'refused') return listeners === undefined ? server.stale : listensAt(listeners, ip, port);
  return Date.parse(server.startedAt ?? '') > nowMs - (ageSeconds ?? 0) * 1_000;
}
