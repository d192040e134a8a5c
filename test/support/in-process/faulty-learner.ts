/**
 * A learner whose agent is replaced by the test: it has the host's key and address, and says whatever the test tells it to.
 * Everything that it sends is well-formed, as from a bug or from bad memory.
 */
import { toTerm } from '../../../raft/core/types.ts';
import { type Message, PeerTransport, type ReplicaId, TransportError } from '../../../raft/index.ts';
import { loadMembershipFiles } from '../../../src/agent/membership/data-directory.ts';
import { requireMember } from '../../../src/agent/membership/membership-state.ts';
import { Credentials } from '../../../src/cluster/certificates/credentials.ts';
import type { Membership } from '../../../src/cluster/cluster-file.ts';
import {
  type AnswerOf,
  encodeRpc,
  parseRpcAnswer,
  parseRpcRequest,
  type RpcAnswer,
  type RpcRequest,
} from '../../../src/cluster/rpc/rpc.ts';
import { FEATURE_LEVEL } from '../../../src/cluster/state/command.ts';
import type { NodeId } from '../../../src/cluster/state/members/node-id.ts';
import { replicaOf } from './agents.ts';
import type { TestHost } from './test-host.ts';

/** Later than any position that a test reaches. */
const FAR_POSITION = { writeSequence: 1_000_000, term: toTerm(1_000_000) };

/** How it treats the sessions of the other hosts. */
export type Stance = 'accepts' | 'claims-rollback' | 'claims-removal' | 'stays-away';

export class FaultyLearner implements AsyncDisposable {
  readonly id: ReplicaId;
  readonly nodeId: NodeId;
  readonly host: TestHost;
  /** Its response to a request; undefined is that of an agent that is not ready. */
  respond: (request: RpcRequest) => RpcAnswer | undefined = () => undefined;
  readonly #membership: Membership;
  readonly #credentials: Credentials;
  readonly #peers: ReadonlyMap<ReplicaId, TestHost>;
  #transport: PeerTransport | null = null;

  /** Stops the host's agent. The learner is silent until `take`. */
  static async replace(host: TestHost, peers: readonly TestHost[]): Promise<FaultyLearner> {
    await host.stop();
    const { identity, membership } = requireMember(await loadMembershipFiles(host.dataDir));
    const credentials = new Credentials(identity, membership, null);
    return new FaultyLearner(host, identity.nodeId, membership, credentials, peers);
  }

  private constructor(
    host: TestHost,
    nodeId: NodeId,
    membership: Membership,
    credentials: Credentials,
    peers: readonly TestHost[],
  ) {
    this.id = membership.replicaId;
    this.nodeId = nodeId;
    this.host = host;
    this.#membership = membership;
    this.#credentials = credentials;
    this.#peers = new Map(peers.map((peer) => [replicaOf(peer).id, peer]));
  }

  /** Ends all sessions, and treats new ones in this way. */
  async take(stance: Stance): Promise<void> {
    await this.#transport?.close();
    const { clusterId, epoch } = this.#membership;
    const transport = new PeerTransport({
      self: this.id,
      context: Buffer.from(`${clusterId}/${epoch}`),
      bind: { host: this.host.address, port: this.host.port },
      tls: this.#credentials.tls,
      endpointsOf: (id) =>
        [this.#peers.get(id) ?? []].flat().map(({ address, port }) => ({ host: address, port })),
      authenticate: () => stance !== 'claims-removal',
      mayConnect: () => stance !== 'stays-away',
      onRequest: async (_, payload) => {
        const request = parseRpcRequest(payload);
        return encodeRpc((request && this.respond(request)) ?? { kind: 'uncertain' });
      },
    });
    this.#transport = transport;
    transport.position = () => FAR_POSITION;
    const ids = [...this.#peers.keys()];
    transport.recall(new Map(stance === 'claims-rollback' ? ids.map((id) => [id, FAR_POSITION]) : []));
    await transport.listen();
    transport.setPeers(ids);
  }

  isConnectedTo(peer: ReplicaId): boolean {
    return this.#transport?.sessionWith(peer) != null;
  }

  send(message: Message): void {
    this.#transport?.send(message);
  }

  /** Undefined without a session. */
  async ask(to: ReplicaId, request: RpcRequest): Promise<RpcAnswer | undefined> {
    if (this.#transport === null || !this.isConnectedTo(to)) return undefined;
    try {
      const signal = AbortSignal.timeout(15_000);
      return parseRpcAnswer(await this.#transport.request(to, encodeRpc(request), { signal }));
    } catch (error) {
      if (error instanceof TransportError) return undefined;
      throw error;
    }
  }

  /** A correct response to `probe`, with these changes. */
  probeResponse(changes: Partial<AnswerOf<'probe'>> = {}): AnswerOf<'probe'> {
    const { clusterId, epoch } = this.#membership;
    const own = {
      clusterId,
      epoch,
      address: this.host.address,
      timeMs: Date.now(),
      featureLevel: FEATURE_LEVEL,
    };
    return {
      kind: 'probe',
      state: 'member',
      peers: [],
      isLeader: false,
      leader: null,
      missing: [],
      ...own,
      ...changes,
    };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#transport?.close();
  }
}
