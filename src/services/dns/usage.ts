/** What recent queries have shown about the cluster's names, for the kernel's interception table and for `status`. */

import { FAILURE_SECONDS } from '../../api/applications.ts';
import { LOOKUPS_MAX } from '../../cluster/rpc/queries/reports.ts';
import { ExpiringMap } from '../../lib/collections/expiring-map.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { isInDomain, splitName } from '../catalog/name-grammar.ts';
import type { Directory } from './resolve/directory.ts';
import { foreignProject, type Scope } from './resolve/lookup.ts';
import { isAmbiguous } from './resolve/network-lookup.ts';
import type { ShortNameResponse } from './resolve/outcome.ts';
import { networkIdOf } from './resolve/target.ts';

const MINUTE_MS = 60_000;
/** Long enough for weekly jobs, and for most clients that look a name up only when they reconnect. */
const HABIT_MS: number = 8 * 24 * 60 * MINUTE_MS;
const NAMES_MAX = 4_096;

/** A container that asked for a short name which containers of another project hold. */
export interface Crossing {
  readonly container: string;
  readonly name: string;
  readonly project: string;
  /** False if it got no address. */
  readonly wasAnswered: boolean;
}

/** A name for which a container keeps getting no address. */
export interface FailedLookup {
  readonly client: LocalContainer;
  readonly name: string;
  readonly count: number;
  readonly lastMs: number;
}

export class Usage {
  /** The names that the agent has answered. */
  readonly answered: ExpiringMap<string, true> = new ExpiringMap(HABIT_MS, NAMES_MAX);
  /** The names whose queries came from the host's network namespace and were answered by the upstream resolver. */
  readonly passedOn: ExpiringMap<string, true> = new ExpiringMap(60 * MINUTE_MS, NAMES_MAX);
  /** The names without a dot that the upstream resolver has answered for any client of this host. */
  readonly askedUpstream: ExpiringMap<string, true> = new ExpiringMap(HABIT_MS, NAMES_MAX);
  /** The names with a dot that a resolver has other addresses for, such as `web.app`. */
  readonly external: ExpiringMap<string, true> = new ExpiringMap(5 * MINUTE_MS, NAMES_MAX);
  /** The recent uses of another project's names, by container and name. */
  readonly crossings: ExpiringMap<string, Crossing> = new ExpiringMap(10 * MINUTE_MS, NAMES_MAX);
  /**
   * The recent lookups that got no address because the name exists on several of the container's networks, by container
   * and name.
   */
  readonly ambiguities: ExpiringMap<string, Pick<Crossing, 'container' | 'name'>> = new ExpiringMap(
    10 * MINUTE_MS,
    NAMES_MAX,
  );
  /** The recent lookups that got no address, by container and name. */
  readonly failures: ExpiringMap<string, FailedLookup> = new ExpiringMap(
    FAILURE_SECONDS * 1_000,
    LOOKUPS_MAX,
  );

  /** Records that a container got no address, but only for a name that a container of the cluster has or had. */
  noteFailure(directory: Directory, client: LocalContainer, asked: string): void {
    const [name] = splitName(asked);
    if (name !== asked && !isInDomain(asked)) return;
    const parts = [directory, ...client.networks.map((id) => directory.on(id))];
    const isKnown = parts.some((part) => part.holdersOf(name).length > 0);
    if (!isKnown && !directory.shared.projectHas(client.project ?? '', name)) return;
    const key = `${client.name} ${name}`;
    const count = (this.failures.get(key)?.count ?? 0) + 1;
    this.failures.set(key, { client, name, count, lastMs: performance.now() });
  }

  /** Records whether a container's short name was ambiguous, or another project's. */
  noteShortName(scope: Scope, name: string, { client, targets }: ShortNameResponse): void {
    if (client === undefined || !('id' in client)) return;
    const wasAnswered = targets.length > 0;
    const key = `${client.id} ${name}`;
    if (!wasAnswered && isAmbiguous(scope, client, name))
      this.ambiguities.set(key, { container: client.name, name });
    else this.ambiguities.delete(key);
    // Projects that share a named network are meant to use each other's services.
    if (!client.isOnNetwork) {
      this.crossings.delete(key);
      return;
    }
    const onShared = (wasAnswered ? targets : scope.directory.shared.containersNamed(name)).filter(
      (target) => networkIdOf(target) === undefined,
    );
    const project = foreignProject(client, onShared);
    if (project === null) this.crossings.delete(key);
    else this.crossings.set(key, { container: client.name, name, project, wasAnswered });
  }
}
