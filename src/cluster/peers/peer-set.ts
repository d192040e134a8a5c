/** Tells the transport which peers to stay connected to, and disconnects former peers after a short delay. */
import type { PeerTransport, ReplicaId } from '../../../raft/index.ts';

/** How long sessions with former peers stay open, so that a host that leaves gets its response. */
const LINGER_MS = 500;

export interface PeerSetOptions {
  readonly transport: Pick<PeerTransport, 'setPeers' | 'reauthenticate'>;
  readonly wanted: () => readonly ReplicaId[];
  /**
   * The initial peers: the voters in cluster.json. A new host that replays the log passes through configurations that
   * lack some of these voters, and would otherwise disconnect from them and connect again.
   */
  readonly initial: readonly ReplicaId[];
}

export class PeerSet {
  readonly #options: PeerSetOptions;
  /** The peers that were wanted at the last `#dropFormerPeers`. They stay until its next call. */
  #lingering: readonly ReplicaId[];
  #timer: NodeJS.Timeout | null = null;

  constructor(options: PeerSetOptions) {
    this.#options = options;
    this.#lingering = options.initial;
  }

  /** Passes the wanted peers to the transport. To be called whenever `wanted` may have a new result. */
  update(): void {
    const { transport, wanted } = this.#options;
    transport.setPeers([...new Set([...wanted(), ...this.#lingering])]);
    this.#timer ??= setTimeout(() => this.#dropFormerPeers(), LINGER_MS);
  }

  close(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
  }

  #dropFormerPeers(): void {
    const { transport, wanted } = this.#options;
    this.#timer = null;
    this.#lingering = wanted();
    transport.setPeers(this.#lingering);
    transport.reauthenticate();
  }
}
