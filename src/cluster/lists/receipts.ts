/** Which version of this host's list each connected agent has, and what follows for other hosts. No I/O. */
import type { Configuration, ReplicaId } from '../../../raft/index.ts';
import { FEW_LEARNERS_MAX, relaysNeeded } from './list-sources.ts';

/** `request`: the agent has asked for what follows that version. `feed`: it offers that version to others. */
export type ReceiptKind = 'request' | 'feed';

export class Receipts {
  /** The newest version that a quorum has stored. */
  settled = 0;
  /** The newest version that is older than any session which may have died unnoticed. One relay is enough for it. */
  aged = 0;
  readonly #sequences: Readonly<Record<ReceiptKind, Map<ReplicaId, number>>> = {
    request: new Map(),
    feed: new Map(),
  };

  of(kind: ReceiptKind, peer: ReplicaId): number {
    return this.#sequences[kind].get(peer) ?? 0;
  }

  note(kind: ReceiptKind, peer: ReplicaId, sequence: number): void {
    this.#sequences[kind].set(peer, sequence);
  }

  keepOnly(peers: ReadonlySet<ReplicaId>): void {
    for (const byPeer of Object.values(this.#sequences))
      for (const peer of byPeer.keys()) if (!peers.has(peer)) byPeer.delete(peer);
  }

  /** The newest version that is confirmed for the host `owner`, whose own list arrives from `sources`. */
  confirmedFor(
    owner: ReplicaId,
    sources: readonly ReplicaId[],
    self: ReplicaId,
    configuration: Configuration,
  ): number {
    const isDirect = sources.includes(owner);
    const byOwner = isDirect ? this.of('request', owner) : 0;
    const relays = sources.filter((source) => source !== owner);
    if (relays.length === 0) return byOwner;
    const newestFirst = relays.map((relay) => this.of('feed', relay)).sort((a, b) => b - a);
    const byOneRelay = Math.min(newestFirst[0] ?? 0, this.aged);
    const byMajority = newestFirst[relaysNeeded(configuration, self, owner) - 1] ?? 0;
    // Hosts that poll each other both wait for the other, or the relays' confirmation could overtake a list.
    const isMutual = isDirect && configuration.learners.length <= FEW_LEARNERS_MAX;
    return Math.max(byOwner, isMutual ? 0 : byMajority, byOneRelay, this.settled);
  }
}
