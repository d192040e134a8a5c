/**
 * Knows which replicas must refuse a disk that was replaced by its copy. A voter that has been in contact with the
 * disk's owner after the owner had written more must know it, and must have saved it soon after. This is judged by the
 * state of processes and links alone, not by what replicas remember, so a forgotten report shows as a broken rule.
 */
import type { ReplicaId } from '../core/types.ts';
import { SEEN_MS } from '../limits.ts';
import type { SimulatedCluster } from './cluster.ts';
import type { SimulatedReplica } from './simulated-replica.ts';

/** Heartbeats with new writes after which at least one report has surely arrived, although messages are lost. */
const REPORTS_MIN = 40;
/** Time in which a voter has surely saved what it knows. Its clock may be slow. */
const SAVED_MS = 1.5 * SEEN_MS;

interface Contact {
  /** The voter's number of starts. A restarted voter has lost what it had not saved. */
  life: number;
  reports: number;
  /** When the voter surely knew that the disk had come further than its copy; null before. */
  knownAt: number | null;
  isSaved: boolean;
}

export class RollbackWitnesses {
  readonly #cluster: SimulatedCluster;
  readonly #heartbeatMs: number;
  /** The last observed number of writes of each disk that has a copy. */
  readonly #writes = new Map<ReplicaId, number>();
  /** The contacts of each voter with the owner of a copied disk, by owner and then by voter. */
  readonly #contacts = new Map<ReplicaId, Map<ReplicaId, Contact>>();

  constructor(cluster: SimulatedCluster, heartbeatMs: number) {
    this.#cluster = cluster;
    this.#heartbeatMs = heartbeatMs;
  }

  start(): void {
    this.#cluster.timeline.after(this.#heartbeatMs, () => {
      for (const replica of this.#cluster.replicas.values()) this.#observe(replica);
      this.start();
    });
  }

  /** Starts again for `owner`, because its disk was copied again. */
  copied(owner: ReplicaId): void {
    this.#writes.delete(owner);
    this.#contacts.delete(owner);
  }

  /** True if `voter` must refuse `owner` when its disk is replaced by its copy. */
  mustRefuse(voter: ReplicaId, owner: ReplicaId): boolean {
    return this.#contacts.get(owner)?.get(voter)?.isSaved ?? false;
  }

  #observe(owner: SimulatedReplica): void {
    const { disk, id } = owner;
    if (disk.copied === null || disk.isRolledBack) return;
    const before = this.#writes.get(id) ?? disk.copied.writeSequence;
    const { writeSequence } = disk.position;
    this.#writes.set(id, writeSequence);
    const hasNews = writeSequence > before && this.#hearsLeader(owner);
    const contacts = this.#contacts.get(id) ?? new Map<ReplicaId, Contact>();
    this.#contacts.set(id, contacts);
    for (const peer of this.#cluster.up) {
      if (peer !== owner) this.#updateContact(contacts, owner, peer, hasNews);
    }
  }

  #updateContact(
    contacts: Map<ReplicaId, Contact>,
    owner: SimulatedReplica,
    peer: SimulatedReplica,
    hasNews: boolean,
  ): void {
    const { now } = this.#cluster.timeline;
    let contact = contacts.get(peer.id);
    if (contact?.life !== peer.life && contact?.isSaved !== true) {
      contact = { life: peer.life, reports: 0, knownAt: null, isSaved: false };
      contacts.set(peer.id, contact);
    }
    if (contact === undefined || contact.isSaved) return;
    if (hasNews && !peer.isPaused && !this.#cluster.network.isCut(owner.id, peer.id)) contact.reports += 1;
    if (contact.reports >= REPORTS_MIN) contact.knownAt ??= now;
    // A paused process saves nothing.
    if (peer.isPaused) contact.knownAt = contact.knownAt === null ? null : now;
    contact.isSaved = contact.knownAt !== null && now - contact.knownAt >= SAVED_MS;
  }

  #hearsLeader(replica: SimulatedReplica): boolean {
    if (!replica.isUp || replica.isPaused) return false;
    const leader = this.#cluster.replicas.get(replica.status?.leader ?? replica.id);
    if (leader === undefined || leader.isPaused || !leader.leads) return false;
    return leader === replica || !this.#cluster.network.isCut(leader.id, replica.id);
  }
}
