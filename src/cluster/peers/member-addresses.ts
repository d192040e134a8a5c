/**
 * Finds other members when the addresses in the log do not help. An AddressSearch finds members whose address has
 * changed, and `keepVoterAddresses` stores the addresses of the voters in cluster.json, in case the database is lost.
 */
import type { Endpoint, PeerStatus, ReplicaId } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { changeMembership, type KnownMember } from '../cluster-file.ts';
import { ADDRESS_LOOKUPS_MAX, type AnswerOf, agentsIn, type RpcClient } from '../rpc/rpc.ts';
import { type ClusterState, memberByReplica } from '../state/state.ts';

const INTERVAL_MS = 1_000;
const ASK_MS = 2_000;
/**
 * How long a member is dialled only at its new, verified address. Each attempt at an old address would take five
 * seconds.
 */
const PREFERRED_MS = 15_000;

export interface SearchingReplica extends RpcClient {
  peers(): readonly PeerStatus[];
}

/**
 * Asks connected members for the addresses of the members that this host cannot reach. A host that only knows the old
 * address of the leader cannot tell whether the leader has a new address or is dead; a third member that is connected
 * to both knows. The answers are only hints: a host at such an address still has to prove its identity.
 */
export class AddressSearch implements AsyncDisposable {
  readonly #replica: SearchingReplica;
  readonly #slowdown: () => number;
  readonly #worker: Worker;
  readonly #found = new Map<ReplicaId, Endpoint>();
  readonly #preferredUntilMs = new Map<ReplicaId, number>();
  /** A round-robin counter that selects the connected member to ask next. */
  #turn = 0;
  #intervalsToSkip = 0;

  /** `slowdown` multiplies the interval, because all learners of a large cluster would search for a dead voter at once. */
  constructor(replica: SearchingReplica, log: Log, slowdown: () => number = () => 1) {
    this.#replica = replica;
    this.#slowdown = slowdown;
    this.#worker = new Worker({
      intervalMs: INTERVAL_MS,
      run: (signal) => this.#askNext(signal),
      onError: reportTo(
        log,
        'whereabouts-failed',
        'Cannot look up the current addresses of unreachable members.',
      ),
    });
  }

  /** Records an address at which a replica has responded. */
  add(replica: ReplicaId, endpoint: Endpoint): void {
    this.#found.set(replica, endpoint);
  }

  /** Like `add`. If the address is new, it is preferred for a while. */
  prefer(replica: ReplicaId, endpoint: Endpoint): void {
    if (this.#found.get(replica)?.host !== endpoint.host)
      this.#preferredUntilMs.set(replica, performance.now() + PREFERRED_MS);
    this.add(replica, endpoint);
  }

  isPreferred(replica: ReplicaId): boolean {
    return performance.now() < (this.#preferredUntilMs.get(replica) ?? 0);
  }

  /** The address that was last found for this replica; empty if there is none. */
  of(replica: ReplicaId): readonly Endpoint[] {
    const found = this.#found.get(replica);
    return found === undefined ? [] : [found];
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #askNext(signal: AbortSignal): Promise<void> {
    if (this.#intervalsToSkip > 0) {
      this.#intervalsToSkip -= 1;
      return;
    }
    const peers = this.#replica.peers();
    const heard = peers.filter(({ connected }) => connected);
    const silent = peers.filter(({ connected }) => !connected).map(({ replica }) => replica);
    const asked = heard[this.#turn++ % Math.max(1, heard.length)];
    if (asked === undefined || silent.length === 0) return;
    this.#intervalsToSkip = this.#slowdown() - 1;
    const replicas = silent.slice(0, ADDRESS_LOOKUPS_MAX);
    const request = { method: 'whereabouts', replicas } as const;
    const answer = await this.#replica.ask(asked.replica, request, deadline(ASK_MS, signal));
    if (answer?.kind !== 'whereabouts') return; // the session has just ended
    for (const { replica, endpoint } of agentsIn(answer))
      if (replicas.includes(replica) && !this.isPreferred(replica)) this.#found.set(replica, endpoint);
  }
}

/** Answers a `whereabouts` request: for each replica in `asked` that this host is connected to, its current address. */
export function addressesHeard(
  replica: { readonly state: ClusterState | null; peer(id: ReplicaId): PeerStatus | undefined },
  asked: readonly ReplicaId[],
): AnswerOf<'whereabouts'> {
  const known: { replica: ReplicaId; endpoint: Endpoint }[] = [];
  const halted: typeof known = [];
  for (const id of new Set(asked)) {
    const peer = replica.peer(id);
    if (!peer?.connected || peer.endpoint === null) continue;
    // A session shows the address that a peer connects from; the port that it listens on is in its record.
    const port = memberByReplica(replica.state, peer.replica)?.port ?? peer.endpoint.port;
    const list = peer.halted === undefined ? known : halted;
    list.push({ replica: peer.replica, endpoint: { host: peer.endpoint.host, port } });
  }
  return { kind: 'whereabouts', known, ...(halted.length > 0 && { halted }) };
}

/** Keeps the addresses of the voters in cluster.json up to date until the worker is closed. */
export function keepVoterAddresses(
  replica: {
    readonly state: ClusterState | null;
    knownVoters(): readonly KnownMember[];
    onChange(listener: () => void): void;
  },
  dataDir: string,
  log: Log,
): Worker {
  let written = '';
  const worker = new Worker({
    run: async () => {
      const known = replica.state === null ? [] : replica.knownVoters();
      const text = JSON.stringify(known);
      // An empty list means that the log is still arriving, not that nobody votes.
      if (known.length === 0 || text === written) return;
      await changeMembership(dataDir, (membership) => ({ ...membership, known }));
      written = text;
    },
    onError: reportTo(log, 'voters-not-stored', 'Cannot save the addresses of the voters.'),
  });
  replica.onChange(() => worker.wake());
  worker.wake();
  return worker;
}
