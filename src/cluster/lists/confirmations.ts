/**
 * Finds the local container addresses that another host may still attribute to an earlier container, because it has not
 * confirmed the newest version of this host's container list. No I/O.
 *
 * Both hosts filter each packet, so a policy leaks only if each has an outdated list of the other. A host therefore
 * blocks a reassigned address for a peer until that peer confirms the new list. A confirmation arrives after the peer's
 * own list changes, so if both hosts change at once, the one that gets its confirmation later has the other's list.
 *
 * A restarted agent continues from the saved confirmations. Its log cannot replace them: a log that lags may show a
 * container at its present address although other hosts have since seen another one there.
 */
import type { Ip } from '../../lib/net/ip.ts';
import { recordDigest } from '../state/containers/digest.ts';
import type { ContainerIdentity } from '../state/containers/identities.ts';
import type { NodeId } from '../state/members/node-id.ts';

type Identities = readonly ContainerIdentity[];

export interface Contact {
  /** Whether this host receives the updates of the other host's container list. */
  readonly hasList: boolean;
  /**
   * The newest version of this host's list that the other host is confirmed to have at present; 0 for none.
   */
  readonly sequence: number;
}

export interface Unconfirmed extends Pick<Contact, 'hasList'> {
  /** The addresses of this host whose present containers the other host may not know. */
  readonly addresses: readonly Ip[];
}

interface Holder {
  readonly address: Ip;
  readonly digest: string;
  /** The first version of this host's list since which no other container has had the address. */
  readonly since: number;
}

/** What one run of an agent passes on to the next. Its versions count through all runs. */
export interface SavedConfirmations {
  readonly holders: readonly Holder[];
  readonly confirmed: readonly { readonly host: NodeId; readonly version: number }[];
}

export const NOTHING_CONFIRMED: SavedConfirmations = { holders: [], confirmed: [] };

export interface ConfirmationStore {
  /** What the last agent has saved. */
  readonly earlier: SavedConfirmations;
  /** Replaces the saved state before it returns, because a changed list is sent right afterwards. */
  save(confirmations: SavedConfirmations): void;
}

export class Confirmations {
  readonly #store: ConfirmationStore;
  /**
   * The last container that had each address. It is kept after the container stops, so that a restart at the same
   * address needs no confirmation.
   */
  readonly #holders = new Map<Ip, Holder>();
  /** The highest version that each host has confirmed. It stays valid after the contact with that host has ended. */
  #confirmed: ReadonlyMap<NodeId, number>;
  /** The last version of earlier runs. A sequence number of this run is added to it. */
  readonly #base: number;
  /** The last version in which an address went to another container. */
  #lastChange: number;
  /** The last such version that the log is known to have. */
  #settled: number;
  #isWaiting = false;
  #hasClosedAddresses = false;

  constructor(store: ConfirmationStore) {
    const { holders, confirmed } = store.earlier;
    const versions = [...holders.map(({ since }) => since), ...confirmed.map(({ version }) => version)];
    this.#store = store;
    this.#base = versions.reduce((a, b) => Math.max(a, b), 0);
    this.#lastChange = this.#base;
    this.#settled = this.#base;
    this.#confirmed = new Map(confirmed.map(({ host, version }) => [host, version]));
    for (const holder of holders) this.#holders.set(holder.address, holder);
  }

  /**
   * Whether the last call of `unconfirmed` has found a host whose list arrives here, but whose confirmation is
   * still missing.
   */
  get isWaiting(): boolean {
    return this.#isWaiting;
  }

  /** Whether the last call of `unconfirmed` has returned any address. */
  get hasClosedAddresses(): boolean {
    return this.#hasClosedAddresses;
  }

  /**
   * Records which container has each address in the version `sequence` of this host's list. Returns whether an address
   * went to another container.
   */
  record(identities: Identities, sequence: number): boolean {
    const since = this.#base + sequence;
    const changed = identities.filter((identity) => this.#since(identity) > since);
    if (changed.length === 0) return false;
    for (const identity of changed) {
      const { address } = identity;
      this.#holders.set(address, { address, digest: recordDigest(identity), since });
    }
    this.#lastChange = since;
    this.#save();
    return true;
  }

  /** Notes that a quorum has the last recorded list in its log, and that this host's log was current then. */
  settle(): void {
    if (this.#settled === this.#lastChange) return;
    this.#settled = this.#lastChange;
    this.#save();
  }

  /**
   * For each host, the addresses in `own` that it has not confirmed. A host is left out if its list arrives
   * here and it knows all of `own`. `own` may have identities that were not passed to `record` yet.
   */
  unconfirmed(
    own: Identities,
    logged: Identities,
    contacts: ReadonlyMap<NodeId, Contact>,
  ): ReadonlyMap<NodeId, Unconfirmed> {
    const inLog = new Set(logged.map(recordDigest));
    const newest = Math.max(0, ...own.map((identity) => this.#since(identity)));
    const confirmed = new Map<NodeId, number>();
    const result = new Map<NodeId, Unconfirmed>();
    let hasAdvanced = false;
    for (const [host, { hasList, sequence }] of contacts) {
      const before = this.#confirmed.get(host) ?? 0;
      const present = sequence === 0 ? 0 : Math.min(this.#base + sequence, this.#lastChange);
      const known = Math.max(before, present);
      hasAdvanced ||= known > before;
      confirmed.set(host, known);
      if (hasList && known >= newest) continue;
      const pending = own.filter((identity) => {
        // A host that is out of contact may have restarted, and then knows only the log.
        const mayBeForgotten = !hasList && !inLog.has(recordDigest(identity));
        return mayBeForgotten || this.#since(identity) > known;
      });
      result.set(host, { hasList, addresses: pending.map(({ address }) => address) });
    }
    this.#confirmed = confirmed;
    if (hasAdvanced) this.#save();
    this.#isWaiting = result.values().some(({ hasList }) => hasList);
    this.#hasClosedAddresses = result.values().some(({ addresses }) => addresses.length > 0);
    return result;
  }

  /**
   * Saves only the holders that are settled. The next agent forgets the lists that came with a confirmation, and only a
   * log that was current at some time after the change can stand in for them.
   */
  #save(): void {
    this.#store.save({
      holders: [...this.#holders.values()].filter(({ since }) => since <= this.#settled),
      confirmed: [...this.#confirmed].map(([host, version]) => ({ host, version })),
    });
  }

  #since(identity: ContainerIdentity): number {
    const holder = this.#holders.get(identity.address);
    return holder?.digest === recordDigest(identity) ? holder.since : Number.POSITIVE_INFINITY;
  }
}
