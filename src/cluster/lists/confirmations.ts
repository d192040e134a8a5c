/**
 * Finds the local container addresses that another host may still attribute to an earlier container, because it has not
 * confirmed the newest version of this host's container list. No I/O.
 *
 * Both hosts filter each packet, so a policy leaks only if each has an outdated list of the other. A host therefore
 * blocks a reassigned address for a peer until that peer confirms the new list. A confirmation arrives after the peer's
 * own list changes, so if both hosts change at once, the one that gets its confirmation later has the other's list.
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
  readonly digest: string;
  /** The first version of this host's list since which no other container has had the address. */
  readonly since: number;
}

export class Confirmations {
  /**
   * The last container that had each address. It is kept after the container stops, so that a restart at the same
   * address needs no confirmation.
   */
  readonly #holders = new Map<Ip, Holder>();
  /**
   * The highest `Contact.sequence` of each host. A confirmation stays valid after the contact with that host
   * has ended.
   */
  #confirmed: ReadonlyMap<NodeId, number> = new Map();
  #lastChange = 0;
  #isWaiting = false;
  #hasClosedAddresses = false;

  /** `logged` are this host's container identities in the Raft log at startup, which other hosts know too. */
  constructor(logged: Identities) {
    this.record(logged, 0);
  }

  /** The last version of this host's list in which an address went to another container. */
  get lastChange(): number {
    return this.#lastChange;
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

  /** Records which container has each address in the version `sequence` of this host's list. */
  record(identities: Identities, sequence: number): void {
    for (const identity of identities) {
      if (this.#since(identity) <= sequence) continue;
      this.#holders.set(identity.address, { digest: recordDigest(identity), since: sequence });
      this.#lastChange = sequence;
    }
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
    for (const [host, { hasList, sequence }] of contacts) {
      const known = Math.max(sequence, this.#confirmed.get(host) ?? 0);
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
    this.#isWaiting = [...result.values()].some(({ hasList }) => hasList);
    this.#hasClosedAddresses = [...result.values()].some(({ addresses }) => addresses.length > 0);
    return result;
  }

  #since(identity: ContainerIdentity): number {
    const holder = this.#holders.get(identity.address);
    return holder?.digest === recordDigest(identity) ? holder.since : Number.POSITIVE_INFINITY;
  }
}
