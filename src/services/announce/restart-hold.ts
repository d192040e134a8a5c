/**
 * Keeps a container's crash loop out of the Raft log, where each entry costs every host several synced writes. When a
 * container that has just restarted stops again, the announcement is delayed (a "hold"), so the next restart needs no
 * entry either. Other agents still learn of each change at once, because they exchange container lists directly. No
 * I/O.
 *
 * Only removals are delayed. Any addition ends the hold, so the log never keeps a name for an address that has changed
 * hands.
 */

import { recordDigest } from '../../cluster/state/containers/digest.ts';
import { type HostList, isWithinLimits } from '../../cluster/state/containers/host-list.ts';
import { groupKey } from '../../cluster/state/containers/label-changes.ts';
import type { NamedContainer } from '../../cluster/state/containers/names.ts';
import type { LabelGroup } from '../../cluster/state/containers/shared-labels.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { Publication } from '../../cluster/state/ports/forwarded-ports.ts';
import { cached } from '../../lib/collections/immutable.ts';
import type { Catalog, CatalogHost } from '../catalog/catalog.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';

/** The longest hold. Docker pauses for up to a minute between two restarts. */
const HOLD_MS_MAX = 75_000;
/** The longest hold while some host may depend on the log, and has to know of a change within two seconds. */
const SHORT_HOLD_MS_MAX = 1_500;
/**
 * The margin of a hold. Docker doubles its pause, so a hold lasts twice as long as the last absence, plus
 * this time.
 */
const MARGIN_MS = 5_000;
/** A container that has run for this long is no longer in a crash loop. */
const RECOVERED_MS = 300_000;

/** One item of information in a container list, such as a container's record, or that the container is healthy. */
type Fact = string;

interface Absence {
  readonly sinceMs: number;
  /** When the fact returned; null while it is missing. */
  readonly endedMs: number | null;
  /** For how long the log may keep the missing fact. */
  readonly holdMs: number;
}

interface Version {
  readonly catalog: Catalog;
  readonly facts: ReadonlySet<Fact>;
}

export interface Held {
  /** The newest catalog, but during a hold with this host's containers as they were last announced. */
  readonly catalog: Catalog;
  /** When the hold ends; infinite if nothing is held. */
  readonly untilMs: number;
}

export class RestartHold {
  readonly #exchangesLists: (host: NodeId) => boolean;
  /** The last absence of each fact that was missing recently. */
  readonly #absences = new Map<Fact, Absence>();
  #newest: Version | null = null;
  #announced: Version | null = null;

  constructor(exchangesLists: (host: NodeId) => boolean) {
    this.#exchangesLists = exchangesLists;
  }

  /** Takes a new catalog, and records which facts have gone or returned. */
  update(catalog: Catalog, nowMs: number): void {
    const before = this.#newest;
    const isUnchanged = catalog.own === before?.catalog.own && catalog.local === before.catalog.local;
    const facts = isUnchanged ? before.facts : factsOf(catalog);
    this.#newest = { catalog, facts };
    if (before !== null && !isUnchanged) this.#noteAbsences(before.facts, facts, nowMs);
  }

  /** Returns what to announce now; null before the first catalog. */
  take(nowMs: number): Held | null {
    const newest = this.#newest;
    if (newest === null) return null;
    const announced = this.#announced ?? newest;
    const untilMs = this.#endOfHold(announced, newest);
    if (untilMs === null || untilMs <= nowMs) {
      this.#announced = newest;
      return { catalog: newest.catalog, untilMs: Number.POSITIVE_INFINITY };
    }
    const { local, own, sharing } = announced.catalog;
    return { catalog: { ...newest.catalog, local, own, sharing }, untilMs };
  }

  /** Ends the current hold. Returns whether the next `take` has a change to announce. */
  release(): boolean {
    const announced = this.#announced;
    this.#announced = null;
    return announced !== null && announced.facts !== this.#newest?.facts;
  }

  #noteAbsences(before: ReadonlySet<Fact>, after: ReadonlySet<Fact>, nowMs: number): void {
    for (const [fact, absence] of this.#absences) {
      const { sinceMs, endedMs } = absence;
      const forgetAtMs = endedMs === null ? sinceMs + HOLD_MS_MAX : endedMs + RECOVERED_MS;
      if (nowMs > forgetAtMs) this.#absences.delete(fact);
      else if (endedMs === null && after.has(fact)) this.#absences.set(fact, { ...absence, endedMs: nowMs });
    }
    for (const fact of difference(before, after)) {
      const last = this.#absences.get(fact);
      const holdMs = last?.endedMs == null ? 0 : 2 * (last.endedMs - last.sinceMs) + MARGIN_MS;
      this.#absences.set(fact, { sinceMs: nowMs, endedMs: null, holdMs });
    }
  }

  /** The time until which the log may keep the announced version; null unless the change only removes facts. */
  #endOfHold(announced: Version, { catalog, facts }: Version): number | null {
    if (facts.size >= announced.facts.size || catalog.settings !== announced.catalog.settings) return null;
    if (difference(facts, announced.facts).length > 0) return null;
    const limitMs = this.#isLogNeeded(catalog) ? SHORT_HOLD_MS_MAX : HOLD_MS_MAX;
    let untilMs = Number.POSITIVE_INFINITY;
    for (const fact of difference(announced.facts, facts)) {
      const absence = this.#absences.get(fact);
      if (absence === undefined) return null;
      untilMs = Math.min(untilMs, absence.sinceMs + Math.min(absence.holdMs, limitMs));
    }
    return untilMs;
  }

  /**
   * Whether a running agent may learn of changes only from the log: a list is too large, or the
   * cluster is so large that a learner gets the lists from a single voter, which may have failed.
   */
  #isLogNeeded({ own, hosts }: Catalog): boolean {
    const needsLog = ({ nodeId, isOwn, liveness }: CatalogHost): boolean =>
      !isOwn && liveness !== 'lost' && liveness !== 'agent-gone' && !this.#exchangesLists(nodeId);
    return hosts.some(needsLog) || own === null || !isWithinLimits(own);
  }
}

function difference(facts: ReadonlySet<Fact>, others: ReadonlySet<Fact>): readonly Fact[] {
  return [...facts.difference(others)];
}

/**
 * The facts of this host's container list. They include the addresses of all local containers, because an unlisted
 * container can take over a listed one's address too.
 */
const factsOf = cached(
  ({ own, local }: Catalog): ReadonlySet<Fact> =>
    new Set(own === null || local === null ? [] : [...listFacts(own), ...local.flatMap(addressFacts)]),
);

function listFacts({ containers, ownedNames, groups, identities, publications }: HostList): readonly Fact[] {
  return [
    recordDigest(ownedNames),
    ...containers.flatMap(nameFacts),
    ...groups.flatMap(labelFacts),
    ...identities.map(recordDigest),
    ...publications.flatMap(portFacts),
  ];
}

const addressFacts = cached(({ id, addresses }: LocalContainer) => addresses.map((ip) => `${id} ${ip}`));

const nameFacts = cached(({ healthy, ...record }: NamedContainer) =>
  withHealth(recordDigest(record), healthy !== false),
);

const labelFacts = cached((group: LabelGroup) =>
  group.containers.flatMap(({ health, ...container }) =>
    withHealth(`${groupKey(group)} ${recordDigest(container)}`, health === null || health === 'healthy'),
  ),
);

function portFacts({ port, state }: Publication): readonly Fact[] {
  return withHealth(JSON.stringify(port), state === 'ready');
}

/**
 * Returns `fact`, and a second fact for its health if `isHealthy`. The two are separate, so that a container which
 * comes back as "starting" adds no new fact. A new fact would end the hold.
 */
function withHealth(fact: Fact, isHealthy: boolean): readonly Fact[] {
  return isHealthy ? [fact, `${fact} healthy`] : [fact];
}
