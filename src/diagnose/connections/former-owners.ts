/**
 * Recognises connection attempts that were meant for the former owner of an address. These occur because Docker
 * assigns addresses in the order in which containers start, and clients such as nginx resolve a name only once. Pure.
 */
import type { Container, Denial } from '../../api/applications.ts';
import { addressesOf } from '../../api/connections.ts';
import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { isPermitted } from '../../services/catalog/permissions.ts';

/**
 * The uncertainty of an attempt's time, which is computed from an age in whole seconds in a report that arrives late.
 */
const ATTEMPT_ERROR_MS = 2_000;

export interface FormerOwner {
  readonly address: Ip;
  readonly container: Container;
  /** When it lost the address, as Unix time. */
  readonly untilMs: number;
}

export class FormerOwners {
  readonly #byAddress: ReadonlyMap<Ip, readonly FormerOwner[]>;
  readonly #byIdentity: ReadonlyMap<string, readonly Container[]>;

  constructor(containers: readonly Container[]) {
    const owners = containers.filter(({ removed, oneOff }) => !removed && !oneOff).flatMap(lostAddressesOf);
    this.#byAddress = groupBy(
      owners.sort((a, b) => b.untilMs - a.untilMs),
      ({ address }) => address,
    );
    this.#byIdentity = groupBy(containers, nameInPolicies);
  }

  /** The containers that have had an address, the latest first. */
  of(address: Ip): readonly FormerOwner[] {
    return this.#byAddress.get(address) ?? [];
  }

  /** The former owners of an address that a client may have meant at `attemptMs`, instead of `server`. */
  knownTo(client: Container, address: Ip, server: string, attemptMs: number): readonly FormerOwner[] {
    const lookupMs = earliestLookup(client, attemptMs);
    const isAnother = ({ container }: FormerOwner): boolean =>
      container !== client && nameInPolicies(container) !== server;
    return this.of(address)
      .filter(isAnother)
      .filter(({ untilMs }) => lookupMs <= untilMs && untilMs <= attemptMs);
  }

  /**
   * Removes the suggested allow-list entry (`missingEntry`) from a denial if a former owner of the address would have
   * accepted the connection. Adding that entry would open another application to the client.
   */
  reconsider(denial: Denial, nowMs: number): Denial {
    const { from, to, server, protocol, port, ageSeconds } = denial;
    const replicas = this.#byIdentity.get(denial.client) ?? [];
    const client = replicas.find((each) => addressesOf(each).includes(from)) ?? replicas[0];
    if (client === undefined || denial.missingEntry === null) return denial;
    const meant = this.knownTo(client, to, server, nowMs - ageSeconds * 1_000).find(({ container }) =>
      isPermitted(
        {},
        { client: identityOf(client, from), server: identityOf(container, to), protocol, port },
      ),
    );
    if (meant === undefined) return denial;
    return { ...denial, missingEntry: null, formerServer: nameInPolicies(meant.container) };
  }
}

/** The earliest time at which a client can have resolved the address of an attempt. */
function earliestLookup({ startedAt, endedAt }: Container, attemptMs: number): number {
  // A report may lack the start time. Then assume no stale lookup, or the warning would outlast the client's restart.
  if (startedAt === undefined) return Number.POSITIVE_INFINITY;
  const startedMs = Date.parse(startedAt);
  const endedMs = Date.parse(endedAt ?? '');
  const isNearRestart = endedMs < startedMs && attemptMs < endedMs + ATTEMPT_ERROR_MS;
  const isOfEarlierRun = attemptMs < startedMs || isNearRestart;
  return isOfEarlierRun ? 0 : startedMs;
}

export function nameInPolicies({ name, project, service }: Container): string {
  return project === null || service === null ? `/${name}` : `${project}/${service}`;
}

function lostAddressesOf(container: Container): readonly FormerOwner[] {
  const { formerAddresses = [] } = container;
  return formerAddresses.map(({ address, until }) => ({
    address,
    container,
    untilMs: Date.parse(until) || 0,
  }));
}

function identityOf({ name, project, service, allowFrom }: Container, address: Ip): ContainerIdentity {
  return { address, name, project, service, ...(allowFrom && { allowFrom }) };
}
