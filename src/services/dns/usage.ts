/** What recent queries have shown about the cluster's names. The kernel's table and `status` follow from it. */
import { ExpiringMap } from '../../lib/expiring-map.ts';

const MINUTE_MS = 60_000;
const NAMES_MAX = 4_096;

/** A container that asked for a short name which containers of another project hold. */
export interface Crossing {
  readonly container: string;
  readonly name: string;
  readonly project: string;
  /** False if it got no address. */
  readonly wasAnswered: boolean;
}

export class Usage {
  /** The names that the agent has answered. */
  readonly answered: ExpiringMap<string, true> = new ExpiringMap(60 * MINUTE_MS, NAMES_MAX);
  /** The names that it has left to the resolver for a sender in the host's network namespace. */
  readonly passedOn: ExpiringMap<string, true> = new ExpiringMap(60 * MINUTE_MS, NAMES_MAX);
  /** The names with a dot that a resolver has other addresses for, such as `web.app`. */
  readonly external: ExpiringMap<string, true> = new ExpiringMap(5 * MINUTE_MS, NAMES_MAX);
  /** By container and name. */
  readonly crossings: ExpiringMap<string, Crossing> = new ExpiringMap(10 * MINUTE_MS, NAMES_MAX);
  /** The containers that got no address because several of their networks have a name. By container and name. */
  readonly ambiguities: ExpiringMap<string, Pick<Crossing, 'container' | 'name'>> = new ExpiringMap(
    10 * MINUTE_MS,
    NAMES_MAX,
  );
}
