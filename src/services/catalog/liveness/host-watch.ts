/** Gathers the evidence for each host's liveness: path probes, agent sessions, the leader's view, and a direct query. */
import type { ListExchange } from '../../../cluster/lists/list-exchange.ts';
import { type Lease, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { memberByReplica } from '../../../cluster/state/state.ts';
import type { PeerPath } from '../../../dataplane/paths/peer-paths.ts';
import { Worker } from '../../../lib/async/worker.ts';
import { reuse } from '../../../lib/collections/immutable.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import { RESTART_MS, type WatchingReplica, watchAgents } from './agent-watch.ts';
import {
  type HostEvidence,
  isOutdated,
  type Liveness,
  LivenessTracker,
  type PathEvidence,
} from './liveness.ts';

export type Paths = ReadonlyMap<Cidr, Pick<PeerPath, 'state' | 'isProbing'>>;

export interface HostWatchOptions {
  readonly replica: () => WatchingReplica | null;
  readonly lists: Pick<ListExchange, 'versionOf'>;
  /** Whether a host's agent responds to a query now. */
  readonly responds: (host: NodeId, signal: AbortSignal) => Promise<boolean>;
  /** Called when the last path to a host has failed, and when one works again. */
  readonly onReachability: (host: NodeId) => void;
  /** Called when `read` has a new result for the same leases and paths. */
  readonly onChange: () => void;
  readonly onError: (error: unknown) => void;
}

/** The delay before a host is first queried. Nearly all hosts have replied to a probe by then, and need no query. */
const FIRST_QUERY_MS = 500;
const QUERIES_AT_ONCE = 16;
/** The pause before a host is queried again, for each hundred hosts of the cluster. */
const QUERY_PAUSE_MS = 5_000;

export class HostWatch implements AsyncDisposable {
  readonly #options: HostWatchOptions;
  readonly #tracker = new LivenessTracker();
  readonly #agents: Worker;
  readonly #querier: Worker;
  readonly #timer: Worker;
  readonly #confirmed = new Set<NodeId>();
  /** When each host drops out of `#confirmed`; infinite while it has a session or sends its container list. */
  readonly #lapsesAtMs = new Map<NodeId, number>();
  #unreachable: ReadonlySet<NodeId> = new Set();
  #gone: ReadonlySet<NodeId> = new Set();
  /** The hosts whose agent or container list needs a direct query to verify it, with the time of their next query. */
  #unverified = new Map<NodeId, number>();
  #queryPauseMs = QUERY_PAUSE_MS;
  #outdated: ReadonlySet<NodeId> = new Set();
  #liveness: ReadonlyMap<NodeId, Liveness> = new Map();

  constructor(options: HostWatchOptions) {
    const { replica, onChange, onError } = options;
    this.#options = options;
    const onGone = (gone: ReadonlySet<NodeId>): void => {
      this.#gone = gone;
      onChange();
    };
    this.#agents = watchAgents(replica, onGone, onError);
    this.#querier = new Worker({ run: (signal) => this.#query(signal), onError });
    this.#timer = new Worker({ run: async () => onChange(), onError });
  }

  /**
   * The lost hosts whose containers must not be used even as a last resort (`isOutdated`), as of the last `read`. The
   * same set while nothing changes.
   */
  get outdated(): ReadonlySet<NodeId> {
    return this.#outdated;
  }

  /** The liveness of the peers that are not up; the same map while nothing changes. */
  read(peers: readonly Lease[], paths: Paths): ReadonlyMap<NodeId, Liveness> {
    const nowMs = performance.now();
    const connected = this.#connectedHosts();
    const evidence = new Map<NodeId, HostEvidence>();
    for (const lease of peers) {
      const { nodeId: host } = lease;
      if (lease.state === 'draining' && evidence.has(host)) continue;
      const listVersion = this.#options.lists.versionOf(host);
      const path = pathEvidence(lease, paths);
      const isInContact = connected.has(host) || listVersion !== null;
      if (connected.has(host) || (isInContact && path === 'up')) this.#confirmed.add(host);
      this.#followContact(host, isInContact, nowMs);
      evidence.set(host, { path, agent: this.#agentEvidence(host, isInContact), listVersion });
    }
    for (const host of this.#lapsesAtMs.keys()) if (!evidence.has(host)) this.#lapsesAtMs.delete(host);
    for (const host of this.#confirmed) if (!evidence.has(host)) this.#confirmed.delete(host);
    this.#reportReachability(evidence);
    this.#liveness = reuse(this.#liveness, this.#tracker.update(evidence, nowMs));
    const outdated = [...evidence].filter(([host, each]) =>
      isOutdated(this.#liveness.get(host) ?? 'up', each),
    );
    this.#outdated = reuse(this.#outdated, new Set(outdated.map(([host]) => host)));
    this.#planQueries(evidence, nowMs);
    this.#timer.wake(Math.min(this.#tracker.nextChangeMs, ...this.#lapsesAtMs.values()) - nowMs);
    return this.#liveness;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#agents.close(), this.#querier.close(), this.#timer.close()]);
  }

  #connectedHosts(): ReadonlySet<NodeId> {
    const replica = this.#options.replica();
    return new Set(
      replica?.sessions.connectedAgents().flatMap((id) => memberByReplica(replica.state, id)?.nodeId ?? []),
    );
  }

  /**
   * Stops counting a host's agent as running once it has been out of contact for longer than a restart takes. Other
   * evidence may never come: a host that drops pings has no path that could go down, and the leader may be slow or
   * missing.
   */
  #followContact(host: NodeId, isInContact: boolean, nowMs: number): void {
    const lapsesAtMs = this.#lapsesAtMs.get(host);
    if (isInContact) this.#lapsesAtMs.set(host, Number.POSITIVE_INFINITY);
    else if (lapsesAtMs === Number.POSITIVE_INFINITY) this.#lapsesAtMs.set(host, nowMs + RESTART_MS);
    else if (lapsesAtMs !== undefined && lapsesAtMs <= nowMs) {
      this.#lapsesAtMs.delete(host);
      this.#confirmed.delete(host);
    }
  }

  /**
   * What is known of a host's agent. A container list relayed by a voter is weak evidence, because the voter's session
   * with the host outlasts a power cut by many seconds. So it suffices only for a host without containers, to which no
   * traffic is sent.
   */
  #agentEvidence(host: NodeId, isInContact: boolean): HostEvidence['agent'] {
    if (this.#gone.has(host) && !isInContact) {
      this.#confirmed.delete(host);
      return 'gone';
    }
    const state = this.#options.replica()?.state;
    const hasContainers = state?.names.has(host) || state?.labels.has(host) || state?.publications.has(host);
    return this.#confirmed.has(host) || (isInContact && !hasContainers) ? 'confirmed' : 'unconfirmed';
  }

  #reportReachability(evidence: ReadonlyMap<NodeId, HostEvidence>): void {
    const before = this.#unreachable;
    const unreachable = new Set<NodeId>();
    this.#unreachable = unreachable;
    for (const [host, { path }] of evidence) {
      if (path === 'down' || path === 'never-replied') unreachable.add(host);
      // Do not report a host that has never replied to probes: it may just drop them, while its session works.
      const hasChanged = path !== 'never-replied' && unreachable.has(host) !== before.has(host);
      if (hasChanged) this.#options.onReachability(host);
    }
  }

  #planQueries(evidence: ReadonlyMap<NodeId, HostEvidence>, nowMs: number): void {
    const before = this.#unverified;
    this.#unverified = new Map();
    for (const [host, { path, agent }] of evidence) {
      const lacksReply = path === 'probing' || path === 'never-replied';
      if ((lacksReply && agent === 'unconfirmed') || this.#tracker.hasUnverifiedList(host))
        this.#unverified.set(host, before.get(host) ?? nowMs + FIRST_QUERY_MS);
    }
    this.#queryPauseMs = QUERY_PAUSE_MS * Math.ceil(evidence.size / 100);
    this.#querier.wake(Math.min(...this.#unverified.values()) - nowMs);
  }

  async #query(signal: AbortSignal): Promise<void> {
    const { responds, onChange } = this.#options;
    const nowMs = performance.now();
    const due = [...this.#unverified].filter(([, atMs]) => atMs <= nowMs).slice(0, QUERIES_AT_ONCE);
    const queries = due.map(async ([host]) => {
      this.#unverified.set(host, nowMs + this.#queryPauseMs);
      if (!(await responds(host, signal))) return;
      this.#confirmed.add(host);
      this.#tracker.trustList(host);
      onChange();
    });
    await Promise.all(queries);
    this.#querier.wake(Math.min(...this.#unverified.values()) - performance.now());
  }
}

/** What the probes show of the paths to a host. One working address family is enough. */
function pathEvidence(lease: Lease, paths: Paths): PathEvidence {
  const all = subnetsOf(lease).map((subnet) => paths.get(subnet));
  if (all.every((path) => path?.state === 'down')) return 'down';
  if (all.some((path) => path && path.state !== 'down' && path.state !== 'unproven')) return 'up';
  return all.some((path) => path === undefined || path.isProbing) ? 'probing' : 'never-replied';
}
