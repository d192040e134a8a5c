/**
 * Checks that voters can refuse a voter whose disk is rolled back to an earlier copy. Say that A's disk is copied, and
 * A writes more. If voter B is then in contact with A, and has time to save, B's disk must hold A's later position
 * (write count and term). Contact is judged from the state of processes and links alone, not from what the replicas
 * remember, so a replica that fails to report or save a position causes a violation.
 */
import { isVoter } from '../core/membership.ts';
import type { ReplicaId } from '../core/types.ts';
import { SEEN_MS } from '../limits.ts';
import { isBehind } from '../transport/rollback-detection.ts';
import type { SimulatedCluster } from './cluster.ts';
import { check } from './safety-ledger.ts';
import type { SimulatedReplica } from './simulated-replica.ts';

/**
 * After this many heartbeat intervals with new writes, a voter has surely received the writer's disk position at least
 * once, despite lost messages.
 */
const REPORTS_MIN = 40;
/** The time within which a voter has surely saved a peer's disk position. Above SEEN_MS, as its clock may be slow. */
const SAVED_MS = 1.5 * SEEN_MS;

interface Contact {
  /** How often the voter has been started. A restart makes it forget the positions that it had not saved. */
  startCount: number;
  reports: number;
  /** Since when the voter surely knows that the disk has writes that its copy lacks; null until then. */
  knownAt: number | null;
  isSaved: boolean;
}

export class SavedPositionsCheck {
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

  /** Forgets all contacts with `owner`, because a newer copy of its disk has replaced the old copy. */
  copied(owner: ReplicaId): void {
    this.#writes.delete(owner);
    this.#contacts.delete(owner);
  }

  #observe(owner: SimulatedReplica): void {
    const { disk, id } = owner;
    if (disk.copied === null || disk.isRolledBack) return;
    const before = this.#writes.get(id) ?? disk.copied.writeSequence;
    const { writeSequence } = disk.position;
    this.#writes.set(id, writeSequence);
    const hasNews = writeSequence > before && this.#reachesLeader(owner);
    const contacts = this.#contacts.getOrInsert(id, new Map());
    for (const peer of this.#cluster.up) {
      if (peer !== owner) this.#updateContact(contacts, owner, peer, hasNews && bothVote(owner, peer));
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
    if (contact?.startCount !== peer.life && contact?.isSaved !== true) {
      contact = { startCount: peer.life, reports: 0, knownAt: null, isSaved: false };
      contacts.set(peer.id, contact);
    }
    if (contact === undefined || contact.isSaved) return;
    if (hasNews && !peer.isPaused && !this.#cluster.network.isCut(owner.id, peer.id)) contact.reports += 1;
    if (contact.reports >= REPORTS_MIN) contact.knownAt ??= now;
    // A paused process cannot save the position, so restart the wait.
    if (peer.isPaused) contact.knownAt = contact.knownAt === null ? null : now;
    contact.isSaved = contact.knownAt !== null && now - contact.knownAt >= SAVED_MS;
    if (contact.isSaved) checkSaved(owner, peer);
  }

  #reachesLeader(replica: SimulatedReplica): boolean {
    if (!replica.isUp || replica.isPaused) return false;
    const leader = this.#cluster.replicas.get(replica.status?.leader ?? replica.id);
    if (leader === undefined || leader.isPaused || !leader.leads) return false;
    return leader === replica || !this.#cluster.network.isCut(leader.id, replica.id);
  }
}

/** True if both replicas are voters in the configuration of each of them. */
function bothVote(...pair: readonly SimulatedReplica[]): boolean {
  return pair.every(
    ({ status }) => status !== null && pair.every(({ id }) => isVoter(status.configuration, id)),
  );
}

function checkSaved({ id, disk: { copied } }: SimulatedReplica, peer: SimulatedReplica): void {
  if (copied === null || !peer.disk.isSound) return;
  const seen = peer.disk.storage.recover().seen.get(id);
  check(isBehind(copied, seen), 'voters save the disk positions of each other', () => {
    return `replica ${peer.id} would accept a copy of the disk of ${id} from write ${copied.writeSequence}`;
  });
}
