/**
 * Announces changes in the names of this host's containers to the cluster. It compares with the names in the log, so a host
 * that was removed or came back with another lease announces all of them again.
 *
 * Projects and health need feature level 7, services and aliases with a dot level 8. Below that the names go first, without
 * them. Then the announcer proposes the rest, which makes the leader raise the level as soon as all hosts support it.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { Replica } from '../../cluster/replica.ts';
import type { Proposal } from '../../cluster/state/command.ts';
import { differenceBetween, LEVEL_6_NAMES_MAX } from '../../cluster/state/names.ts';
import type { NodeId } from '../../cluster/state/node-id.ts';
import { assignAddresses, type ServiceId, serviceKey } from '../../cluster/state/service-addresses.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { CONTAINER_NAMES_MAX, SERVICES_MAX } from '../../config/limits.ts';
import { deadline } from '../../lib/deadline.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { Worker } from '../../lib/worker.ts';
import type { HostNames } from '../dns/resolve/directory.ts';

export interface AnnouncerOptions {
  readonly nodeId: NodeId;
  /** This host's replica; null while its database is damaged. */
  readonly replica: () => Pick<Replica, 'state' | 'propose' | 'clusterTime'> | null;
  /** This host's current names; null while they are not known, which leaves the announced ones as they are. */
  readonly own: () => HostNames | null;
  /** The services of this host's containers, running or not. */
  readonly services: () => readonly ServiceId[];
  readonly onError: (error: unknown) => void;
}

const ATTEMPT_MS = 10_000;
const PAUSE_MS = 500;
/** The pause between two attempts to have the feature level raised. */
const RAISE_PAUSE_MS = 10_000;

export class Announcer implements AsyncDisposable {
  readonly #options: AnnouncerOptions;
  readonly #worker: Worker;
  /** The log index of the last announcement. Comparing with an older state would repeat that announcement. */
  #awaitedIndex = 0;
  /** When to propose details again that the cluster has rejected; null if it has not. */
  #raiseAtMs: number | null = null;

  constructor(options: AnnouncerOptions) {
    this.#options = options;
    this.#worker = new Worker({ run: (signal) => this.#announce(signal), onError: options.onError });
  }

  /** The error of the last attempt to announce this host's names; null if there was none. */
  get error(): unknown {
    return this.#worker.error;
  }

  /** Whether projects, health or services wait for other hosts to be upgraded. */
  get withholdsDetails(): boolean {
    return this.#raiseAtMs !== null;
  }

  /** Whether a service of this name has no address yet, and is about to get one. */
  awaitsAddress(name: string): boolean {
    const state = this.#options.replica()?.state ?? null;
    const services = this.#options.services().filter((each) => each.name === name);
    return state !== null && !this.withholdsDetails && this.#addressRequest(state, services) !== null;
  }

  /** Announces any changed names. To be called when the containers or the names in the log may have changed. */
  wake(): void {
    this.#worker.wake();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #announce(signal: AbortSignal): Promise<void> {
    const state = this.#options.replica()?.state ?? null;
    const own = this.#options.own();
    if (state === null || own === null) return;
    if (state.index < this.#awaitedIndex) return this.#worker.wake(PAUSE_MS);
    const requested = this.#addressRequest(state, this.#options.services());
    const level = state.featureLevel;
    const proposals = [level >= 8 ? requested : null, this.#difference(state, atLevel(own, level))];
    for (const proposal of proposals) if (proposal !== null) await this.#propose(proposal, signal);
    const withheld = this.#withheld(state, own) ?? (level < 8 ? requested : null);
    if (withheld === null) this.#raiseAtMs = null;
    else await this.#raiseLevel(withheld, signal);
    if (proposals.some((proposal) => proposal !== null)) await delay(PAUSE_MS, undefined, { signal });
  }

  /** The announcement for the next higher feature level at which there is more to say; null if there is none. */
  #withheld(state: ClusterState, own: HostNames): Proposal | null {
    if (state.featureLevel < 7 && hasDetails(own)) return this.#difference(state, atLevel(own, 7));
    return state.featureLevel < 8 && !isDeepStrictEqual(own, atLevel(own, 7))
      ? this.#difference(state, own)
      : null;
  }

  /** The request for the addresses that these services lack; null if it would change nothing. */
  #addressRequest(state: ClusterState, services: readonly ServiceId[]): Proposal | null {
    const { nodeId, replica } = this.#options;
    const known = new Set(state.serviceAddresses.map(serviceKey));
    const missing = services.filter((each) => !known.has(serviceKey(each))).slice(0, SERVICES_MAX);
    const assigned = assignAddresses({ ...state, time: replica()?.clusterTime ?? state.time }, missing);
    return assigned === state.serviceAddresses
      ? null
      : { kind: 'assign-addresses', nodeId, services: missing };
  }

  async #raiseLevel(details: Proposal, signal: AbortSignal): Promise<void> {
    try {
      if (performance.now() >= (this.#raiseAtMs ?? 0)) {
        await this.#propose(details, signal);
        this.#raiseAtMs = null;
        return;
      }
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      this.#raiseAtMs = performance.now() + RAISE_PAUSE_MS;
    }
    this.#worker.wake((this.#raiseAtMs ?? 0) - performance.now());
  }

  /** The announcement of what the log lacks of `own`; null if nothing. */
  #difference({ names, services }: ClusterState, own: HostNames): Proposal | null {
    const { nodeId } = this.#options;
    const difference = differenceBetween(
      names.get(nodeId) ?? [],
      own.containers.slice(0, CONTAINER_NAMES_MAX),
    );
    const proposal = { kind: 'set-names', nodeId, ...difference } as const;
    if (!isDeepStrictEqual(services.get(nodeId) ?? [], own.ownedNames))
      return { ...proposal, services: own.ownedNames };
    return difference.containers.length + difference.gone.length > 0 ? proposal : null;
  }

  async #propose(proposal: Proposal, signal: AbortSignal): Promise<void> {
    const applied = await this.#options.replica()?.propose(proposal, deadline(ATTEMPT_MS, signal));
    this.#awaitedIndex = applied?.index ?? 0;
    if (applied?.result.kind === 'refused') throw new TsflannelError(applied.result.refusal);
  }
}

function hasDetails({ containers, ownedNames }: HostNames): boolean {
  return (
    ownedNames.length > 0 ||
    containers.some(
      ({ names, project, healthy }) => project || healthy === false || names.length > LEVEL_6_NAMES_MAX,
    )
  );
}

/** The part of a host's names that hosts of a feature level understand. */
function atLevel(own: HostNames, level: number): HostNames {
  if (level >= 8) return own;
  if (level === 7)
    return { ...own, containers: own.containers.map(({ service: _, aliases: __, ...others }) => others) };
  return {
    containers: own.containers.map(({ names, addresses }) => ({
      names: names.slice(0, LEVEL_6_NAMES_MAX),
      addresses,
    })),
    ownedNames: [],
  };
}
