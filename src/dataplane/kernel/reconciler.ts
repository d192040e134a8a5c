/**
 * Brings the kernel to the desired state and keeps it there. Each pass reads the kernel, computes the
 * difference, orders the operations and applies them. A pass follows a new desired state, a relevant kernel
 * event, a failed operation, and every 30 seconds in any case.
 *
 * Nothing is written before the first desired state is set. `close` leaves everything in place, because
 * containers must not depend on this process. If another program keeps removing our entries, they are
 * restored at a limited rate and a problem is reported. Each pass is followed by a "survey": route lookups
 * that show whether the kernel uses foreign routes or rules instead of tsflannel's.
 */
import { isDeepStrictEqual } from 'node:util';
import { TokenBucket } from '../../../raft/token-bucket.ts';
import type { Problem } from '../../api/status.ts';
import { CpuBudget } from '../../lib/async/cpu-budget.ts';
import { Worker } from '../../lib/async/worker.ts';
import { haveSameFields, haveSameItems } from '../../lib/collections/immutable.ts';
import { type Cidr, cidrBase } from '../../lib/net/cidr.ts';
import { type DesiredState, NOTHING_DESIRED } from '../../linux/desired-state.ts';
import {
  type ActualRoute,
  type Kernel,
  KernelError,
  type KernelEvent,
  type Op,
  type OpFailure,
} from '../../linux/kernel.ts';
import { isOurRoute, leadsToPeer, ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import { type Delta, delta, plan } from './delta.ts';
import { concerns, scopeOf } from './event-scope.ts';
import {
  conflictProblems,
  contestedProblem,
  describeOp,
  failureProblems,
  routeConflictProblems,
  unreachableProblem,
} from './problems.ts';
import { RepairCounter } from './repair-counter.ts';
import { RouteOverrides } from './route-overrides.ts';
import { isSourceRefused } from './route-sources.ts';
import { type Routing, ruleOverrides } from './rule-overrides.ts';

/** The interval of the periodic pass, which finds changes for which no kernel event arrived. */
const RESYNC_MS = 30_000;
/**
 * How many destinations are checked for overriding foreign routes in one batch of lookups, which takes a few
 * milliseconds. Each periodic resync also rechecks this many.
 */
const SURVEY_SLICE = 128;
/** The CPU limit for event-driven passes. With half a million foreign routes, one dump takes 80 ms. */
const CPU_LIMIT = { share: 0.25, burstMs: 50 };
/** The delay between a kernel event and the pass, so that one pass handles a whole burst of events. */
const SETTLE_MS = 1;
const RETRY_MS_MIN = 100;
const RETRY_MS_MAX = 30_000;
/** The rate limit for event-driven passes: a burst of real changes, and then a few percent of a core. */
const EVENT_PASSES_BURST = 50;
const EVENT_PASSES_PER_SECOND = 20;

export interface ReconcilerOptions {
  readonly kernel: Kernel;
  readonly nodeId: string;
  /** Called after each pass. */
  readonly onPass?: () => void;
  /** Set only on a host that is taken over from another program. */
  readonly takeover?: Takeover;
  /** True if another agent programs this kernel. This agent must then change no route and no device. */
  readonly isPassive?: (() => boolean) | undefined;
}

/** Removes the routes of the program that served the container network before. */
export interface Takeover {
  /**
   * True while the previous program's routes may still carry packets. No neighbour or FDB entry is deleted
   * meanwhile.
   */
  readonly needsEntries: boolean;
  /** Called after each survey. Resolves to true if the takeover has just ended. Throws KernelError. */
  advance(routes: SurveyedRoutes): Promise<boolean>;
}

/** The routes to peers as a survey has found them. */
export interface SurveyedRoutes {
  /** The container networks. */
  readonly networks: readonly Cidr[];
  /** The foreign routes that are used instead of tsflannel's, by destination. `recheck` updates this map. */
  readonly overrides: ReadonlyMap<Cidr, ActualRoute | null>;
  /** The desired destinations to which our route is not in the kernel. */
  absent(): readonly Cidr[];
  /** Repeats the route lookups for these destinations. */
  recheck(destinations: readonly Cidr[]): Promise<void>;
}

/**
 * The state after the last pass. Only routes to peers are counted, not those for probes or the unreachable
 * route of the whole network.
 */
export interface ReconcilerStats {
  readonly desired: number;
  readonly installed: number;
  /** Destinations without any route, ours or foreign. */
  readonly missing: number;
  /** Repairs since the start, in all and by kind of operation. */
  readonly repaired: number;
  readonly repairs: ReadonlyMap<string, number>;
  /** The number of passes since the start, and how long they took together. */
  readonly passes: number;
  readonly passSeconds: number;
  /** Destinations for which a foreign route is used instead of tsflannel's. */
  readonly foreign: readonly Cidr[];
  /** The time of the last sync by the wall clock, for display only. */
  readonly lastSyncAt: Date | null;
  readonly problems: readonly Problem[];
}

export class Reconciler implements AsyncDisposable {
  readonly #firstSync = Promise.withResolvers<void>();
  /**
   * Resolves after the first pass that could read the kernel and try every operation. Operations that failed
   * are in `stats`.
   */
  readonly synced: Promise<void> = this.#firstSync.promise;
  readonly #options: ReconcilerOptions;
  readonly #throttle = new TokenBucket({
    burst: EVENT_PASSES_BURST,
    intervalMs: 1_000 / EVENT_PASSES_PER_SECOND,
  });
  readonly #cpu = new CpuBudget(CPU_LIMIT);
  readonly #repairs = new RepairCounter();
  readonly #overrides = new RouteOverrides();
  readonly #worker: Worker;
  readonly #stopListening: () => void;
  #desired: DesiredState | null = null;
  /** The destinations of the desired routes to peers. */
  #destinations: ReadonlySet<Cidr> = new Set();
  #scope = scopeOf(NOTHING_DESIRED);
  #last: Pass | null = null;
  /** The routes and rules of the last pass, and the foreign rules that the survey found to win over them. */
  #routing: Routing | null = null;
  #ruleProblems: readonly Problem[] = [];
  /** Why the last pass could not read the kernel; null if it could. */
  #unreachable: KernelError | null = null;
  #retryMs = RETRY_MS_MIN;
  #passes = 0;
  #passSeconds = 0;
  /** The latest pass, which may still be under way, and the state that it applies. */
  #pass: { readonly desired: DesiredState; readonly ended: Promise<void> } | null = null;
  /** Resolves when the latest survey has ended. */
  #surveying: Promise<void> = Promise.resolve();
  #surveyedAtMs = Number.NEGATIVE_INFINITY;
  #eventPassPlanned = false;
  #closed = false;

  constructor(options: ReconcilerOptions) {
    this.#options = options;
    this.#worker = new Worker({
      run: () => this.#startPass(),
      // The pass reports the kernel's errors, so an error here is a bug and ends the agent.
      onError: (error) => {
        throw error;
      },
    });
    this.#stopListening = options.kernel.onEvent((event) => this.#onEvent(event));
  }

  get problems(): readonly Problem[] {
    const { contested } = this.#repairs;
    return [
      ...(this.#unreachable === null ? [] : [unreachableProblem(this.#unreachable)]),
      ...(this.#last?.problems ?? []),
      ...this.#ruleProblems,
      ...(contested.length === 0 ? [] : [contestedProblem(contested)]),
    ];
  }

  get stats(): ReconcilerStats {
    const { overrides, problems } = this;
    const absent = this.#absent();
    return {
      desired: this.#destinations.size,
      installed: this.#destinations.size - absent.length,
      missing: absent.filter((dst) => !overrides.has(dst)).length,
      repaired: this.#repairs.byKind.values().reduce((sum, count) => sum + count, 0),
      repairs: this.#repairs.byKind,
      passes: this.#passes,
      passSeconds: this.#passSeconds,
      foreign: [...overrides.keys()],
      lastSyncAt: this.#last?.at ?? null,
      problems,
    };
  }

  /** The foreign routes that override tsflannel's, by destination; null if the kernel does not name one. */
  get overrides(): ReadonlyMap<Cidr, ActualRoute | null> {
    const keptOut = this.#last?.keptOut ?? [];
    return new Map([...keptOut.map((dst) => [dst, null] as const), ...this.#overrides.found]);
  }

  /** The desired destinations to which our route was not in the kernel after the last pass. */
  #absent(): readonly Cidr[] {
    return [...this.#destinations].filter((dst) => !this.isInstalled(dst));
  }

  /** Whether our route to `dst` was in the kernel after the last pass. */
  isInstalled(dst: Cidr): boolean {
    return this.#last?.installed.has(dst) ?? false;
  }

  /** Replaces the whole desired state. An equal state changes nothing, not even the pause before a retry. */
  setDesired(desired: DesiredState): void {
    if (this.#desired !== null && isSameState(desired, this.#desired)) return;

    this.#desired = desired;
    this.#destinations = destinationsOf(desired);
    this.#scope = scopeOf(desired);
    this.#overrides.setDesired(desired.routes);
    this.#options.kernel.watchNetworks('reconciler', this.#scope.networks);

    this.#retryMs = RETRY_MS_MIN;
    this.#worker.wake();
  }

  /** Resolves when a pass for the present desired state has ended: at once, unless the state is new. */
  async settle(): Promise<void> {
    if (this.#pass !== null && this.#pass.desired === this.#desired) await this.#pass.ended;
    else if (this.#desired !== null) await this.#worker.finish();
  }

  /** Runs a full pass that begins after this call, and waits for the survey that follows it. */
  async sync(): Promise<void> {
    await this.#worker.finish();
    await this.#surveying;
  }

  /** Removes all of tsflannel's entries, and returns the removals that failed. Throws KernelError. */
  async removeAll(): Promise<readonly OpFailure[]> {
    this.setDesired(NOTHING_DESIRED);
    await this.sync();
    if (this.#unreachable !== null) throw this.#unreachable;
    return this.#last?.refused ?? [];
  }

  /** Stops the reconciler and waits for a running pass. The kernel keeps everything. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#stopListening();
    await this.#worker.close();
    await this.#surveying;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #onEvent(event: KernelEvent): void {
    // A changed rule, or an event that was lost, may divert packets to any destination.
    if (event.kind === 'overflow' || event.kind === 'rule') this.#overrides.suspectAll();

    if (this.#desired === null || !concerns(event, this.#scope)) return;
    if (event.kind === 'route' && event.protocol !== ROUTE_PROTOCOL) this.#overrides.suspect(event.dst);
    this.check();
  }

  /** Schedules a rate-limited pass. To be called when one of our kernel entries may have been changed. */
  check(): void {
    if (this.#desired === null || this.#eventPassPlanned) return;
    this.#eventPassPlanned = true;
    this.#worker.wake(Math.max(SETTLE_MS, this.#throttle.take(performance.now()), this.#cpu.waitMs));
  }

  #startPass(): Promise<void> {
    this.#eventPassPlanned = false;
    const desired = this.#desired ?? NOTHING_DESIRED;
    this.#pass = { desired, ended: this.#cpu.charge(() => this.#reconcile(desired)) };
    return this.#pass.ended;
  }

  async #reconcile(desired: DesiredState): Promise<void> {
    const startedMs = performance.now();
    try {
      const first = await this.#attempt(desired);
      // If the kernel refuses a route's source address, add the routes without sources. Containers need the
      // routes, and only the host's own programs need the sources.
      const refusedSources = first.failures.filter((failure) => isSourceRefused(failure, desired));
      const last = refusedSources.length === 0 ? first : await this.#attempt({ ...desired, sources: [] });
      this.#record(desired, last, refusedSources);
      this.#unreachable = null;
    } catch (error) {
      if (!(error instanceof KernelError)) throw error;
      this.#unreachable = error;
    }

    this.#passes += 1;
    this.#passSeconds += (performance.now() - startedMs) / 1000;

    const succeeded = this.#unreachable === null && this.#last?.refused.length === 0;
    if (this.#desired !== null) this.#worker.wake(succeeded ? RESYNC_MS : this.#retryMs);
    this.#retryMs = succeeded ? RETRY_MS_MIN : Math.min(2 * this.#retryMs, RETRY_MS_MAX);

    if (this.#unreachable === null) this.#firstSync.resolve();
    this.#options.onPass?.();
    this.#surveying = this.#surveying.then(() => this.#survey());
  }

  /** Reads the kernel and applies the difference. Rejects with a KernelError. */
  async #attempt(desired: DesiredState): Promise<Attempt> {
    const { kernel, nodeId, takeover, isPassive } = this.#options;
    const actual = await kernel.read();
    const difference = delta(desired, actual, nodeId);
    const { addresses, rules } = actual;
    this.#routing = { desired: { ...desired, ...difference.adapted }, actual: { addresses, rules } };

    const planned = isPassive?.() ? [] : plan(difference, nodeId);
    const ops = takeover?.needsEntries ? planned.filter(({ kind }) => !ENTRY_DELETES.has(kind)) : planned;
    const failures = ops.length === 0 ? [] : await kernel.apply(ops);
    // Until our rule was added, a foreign table may have overridden any of our routes.
    if (ops.some(({ kind }) => kind === 'rule-add')) this.#overrides.suspectAll();

    const needless = await this.#needless(failures);
    return {
      difference,
      ops: ops.filter((op) => !needless.has(op)),
      failures: failures.filter(({ op }) => !needless.has(op)),
    };
  }

  /**
   * The operations that failed only because our route exists already, though the kernel did not list it.
   * Linux may omit IPv6 routes from a dump while another program changes routes.
   */
  async #needless(failures: readonly OpFailure[]): Promise<ReadonlySet<Op>> {
    const keptOut = failures.filter(isKeptOut).map(({ op }) => op);
    if (keptOut.length === 0) return new Set();

    const used = await this.#options.kernel.match(keptOut.map(({ route }) => cidrBase(route.dst)));
    return new Set(
      keptOut.filter(({ route }, place) => {
        const found = used[place];
        return found != null && isOurRoute(found) && found.dst === route.dst;
      }),
    );
  }

  /**
   * Looks for foreign routes that are used instead of tsflannel's. It does the route lookups in batches, so
   * that a pass that becomes due meanwhile need not wait.
   */
  async #survey(): Promise<void> {
    const nowMs = performance.now();
    if (nowMs - this.#surveyedAtMs >= RESYNC_MS) {
      this.#surveyedAtMs = nowMs;
      this.#overrides.suspectSome(SURVEY_SLICE);
    }

    const findings = (): unknown => [[...this.#overrides.found.keys()], this.#ruleProblems];
    const before = findings();
    try {
      if (this.#routing !== null && !this.#closed)
        this.#ruleProblems = await ruleOverrides(this.#options.kernel, this.#routing);
      await this.#lookUpSuspects();
      await this.#advanceTakeover();
    } catch (error) {
      // The next pass reports that the kernel is not responding. A later survey repeats the failed lookups.
      if (!(error instanceof KernelError)) throw error;
    }

    if (!isDeepStrictEqual(findings(), before)) this.#options.onPass?.();
  }

  async #lookUpSuspects(): Promise<void> {
    while (!this.#closed) {
      const slice = this.#overrides.take(SURVEY_SLICE);
      if (slice.length === 0) return;
      const used = await this.#options.kernel.match(slice.map((dst) => this.#overrides.addressIn(dst)));
      for (const [place, dst] of slice.entries())
        this.#overrides.record(dst, used[place] ?? null, this.isInstalled(dst));
    }
  }

  async #advanceTakeover(): Promise<void> {
    if (this.#closed) return;
    const hasEnded = await this.#options.takeover?.advance({
      networks: this.#scope.networks,
      overrides: this.#overrides.found,
      absent: () => this.#absent(),
      recheck: (destinations) => {
        for (const dst of destinations) this.#overrides.suspect(dst);
        return this.#lookUpSuspects();
      },
    });
    if (hasEnded) this.#worker.wake();
  }

  /** Stores the result of a pass, and counts its repairs. */
  #record(
    desired: DesiredState,
    { difference, ops, failures }: Attempt,
    refusedSources: readonly OpFailure[],
  ): void {
    const absent = absentRoutes(desired, difference, failures);
    const refused = failures.filter((failure) => !isKeptOut(failure));
    const keptOut = failures.filter(isKeptOut).map(({ op }) => op.route);
    for (const { dst } of keptOut) this.#overrides.suspect(dst);

    const failed = new Set(failures.map(({ op }) => op));
    const { adapted } = difference;
    const isUnchanged = this.#last?.desired === desired && isDeepStrictEqual(this.#last.adapted, adapted);
    const previous = isUnchanged ? this.#last : null;
    // An operation is a repair only if its entry was in place before, for the same desired state.
    const wasInPlace = (op: Op): boolean => previous?.neverInPlace.has(describeOp(op)) === false;
    this.#repairs.count(
      ops.filter((op) => !op.kind.endsWith('-delete') && !failed.has(op) && wasInPlace(op)),
    );

    this.#last = {
      desired,
      adapted,
      at: new Date(),
      installed: without(desired === this.#desired ? this.#destinations : destinationsOf(desired), absent),
      keptOut: keptOut.filter(leadsToPeer).map(({ dst }) => dst),
      refused,
      neverInPlace: new Set([...failed].filter((op) => !wasInPlace(op)).map(describeOp)),
      problems: [
        ...conflictProblems(difference.conflicts),
        ...routeConflictProblems(keptOut),
        ...failureProblems([...refused, ...refusedSources]),
      ],
    };
  }
}

/** The deletions that are postponed while a takeover still needs the neighbour and FDB entries. */
const ENTRY_DELETES: ReadonlySet<Op['kind']> = new Set(['neighbour-delete', 'fdb-delete']);

/** A difference, the operations that it needed, and those that failed. */
interface Attempt {
  readonly difference: Delta;
  readonly ops: readonly Op[];
  readonly failures: readonly OpFailure[];
}

/** The result of one pass. */
interface Pass {
  readonly desired: DesiredState;
  readonly adapted: Delta['adapted'];
  readonly at: Date;
  readonly installed: ReadonlySet<Cidr>;
  /** Destinations whose route cannot be added, because a foreign one has the same prefix and metric. */
  readonly keptOut: readonly Cidr[];
  readonly refused: readonly OpFailure[];
  /**
   * Entries that the kernel has refused ever since this desired state was set. Adding such an entry later does not
   * count as a repair.
   */
  readonly neverInPlace: ReadonlySet<string>;
  readonly problems: readonly Problem[];
}

function isSameState(a: DesiredState, b: DesiredState): boolean {
  const withoutPeers = { routes: [], neighbours: [], fdb: [] };
  return (
    haveSameItems(a.routes, b.routes, haveSameFields) &&
    haveSameItems(a.neighbours, b.neighbours, haveSameFields) &&
    haveSameItems(a.fdb, b.fdb, haveSameFields) &&
    isDeepStrictEqual({ ...a, ...withoutPeers }, { ...b, ...withoutPeers })
  );
}

function destinationsOf({ routes }: DesiredState): ReadonlySet<Cidr> {
  return new Set(routes.filter(leadsToPeer).map(({ dst }) => dst));
}

function without(all: ReadonlySet<Cidr>, absent: ReadonlySet<Cidr>): ReadonlySet<Cidr> {
  return absent.size === 0 ? all : all.difference(absent);
}

/**
 * Whether adding a route failed because a route with the same destination and metric exists. That route
 * counts as foreign, because the pass would have listed a tsflannel route.
 */
function isKeptOut(failure: OpFailure): failure is OpFailure & { op: Extract<Op, { kind: 'route-add' }> } {
  return failure.op.kind === 'route-add' && failure.code === 'EEXIST';
}

/** The destinations whose route the kernel refused, or whose device is taken by another program. */
function absentRoutes(
  desired: DesiredState,
  { conflicts }: Delta,
  failures: readonly OpFailure[],
): ReadonlySet<Cidr> {
  const refused = failures.flatMap(({ op }) =>
    op.kind === 'route-add' || op.kind === 'route-replace' ? [op.route] : [],
  );
  const keptOut = conflicts.flatMap(({ device }) =>
    desired.routes.filter(({ iface }) => iface === device.name),
  );
  return new Set([...refused, ...keptOut].filter(leadsToPeer).map(({ dst }) => dst));
}
