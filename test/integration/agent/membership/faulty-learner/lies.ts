/** Generates what a faulty learner says. Values are near the true ones, where they are believed most easily, or extreme. */
import { createHash } from 'node:crypto';
import { type Entry, toLogIndex, toTerm } from '../../../../../raft/core/types.ts';
import type { Message, ReplicaId } from '../../../../../raft/index.ts';
import type { Random } from '../../../../../raft/sim/random.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import type { RpcAnswer, RpcRequest } from '../../../../../src/cluster/rpc/rpc.ts';
import { encodeCommand, type Proposal } from '../../../../../src/cluster/state/command.ts';
import type { LeaseAttributes } from '../../../../../src/cluster/state/leases/lease.ts';
import { type ClusterState, encodeState, ownLease } from '../../../../../src/cluster/state/state.ts';
import { type Ip, toIp } from '../../../../../src/lib/net/ip.ts';
import { type Mac, parseMac } from '../../../../../src/lib/net/mac.ts';
import type { FaultyLearner } from '../../../../support/in-process/faulty-learner.ts';

const ODD_ADDRESSES = ['0.0.0.0', '224.0.0.1', '255.255.255.255', '::1', 'fe80::1'].map(toIp);
const ODD_MACS = ['00:00:00:00:00:00', 'ff:ff:ff:ff:ff:ff', '01:00:5e:00:00:01'].flatMap(
  (text) => parseMac(text) ?? [],
);
const DIGEST = '0123456789abcdef';

export class Lies {
  readonly #random: Random;
  readonly #learner: FaultyLearner;
  /** The state before the first lie, with the addresses and MACs of all hosts. */
  readonly #state: ClusterState;

  constructor(random: Random, learner: FaultyLearner, state: ClusterState) {
    this.#random = random;
    this.#learner = learner;
    this.#state = state;
  }

  /** A Raft message of any kind that fits the log of its receiver. */
  message({ id: to, raft, state }: Replica): Message {
    const { last, commit } = raft;
    const from = this.#learner.id;
    const term = toTerm(this.#near(raft.term));
    const envelope = { from, to, term };
    const index = toLogIndex(this.#near(last.index));
    const next = { term, index: toLogIndex(last.index + 1) };
    const builders: {
      readonly [Kind in Message['kind']]: () => Omit<Extract<Message, { kind: Kind }>, 'kind'>;
    } = {
      'pre-vote-request': () => ({ ...envelope, nextTerm: toTerm(this.#near(raft.term)), last: next }),
      'pre-vote-response': () => ({ ...envelope, nextTerm: toTerm(raft.term + 1), granted: this.#flip() }),
      'vote-request': () => ({ ...envelope, last: next, transfer: this.#flip() }),
      'vote-response': () => ({ ...envelope, granted: this.#flip() }),
      'append-request': () => ({
        ...envelope,
        prev: last,
        entries: [this.#entry(next, to)],
        commit: next.index,
      }),
      'append-accepted': () => ({ ...envelope, match: index }),
      'append-rejected': () => ({ ...envelope, rejected: index, hint: { term, index: commit } }),
      'heartbeat-request': () => ({ ...envelope, commit: last.index, sequence: this.#near(1) }),
      'heartbeat-response': () => ({ ...envelope, sequence: this.#near(10), lastIndex: index }),
      'snapshot-chunk': () => {
        const data = encodeState({ ...(state ?? this.#state), index: next.index, tokens: new Map() });
        const digest = createHash('sha256').update(data).digest();
        const meta = { last: next, configuration: this.#ledByItself(to) };
        return { ...envelope, meta, size: data.length, digest, offset: 0, data };
      },
      'snapshot-received': () => ({ ...envelope, last, received: this.#random.integer(0, 2 ** 20) }),
      'timeout-now': () => envelope,
    };
    const kind = this.#pick(Object.keys(builders) as Message['kind'][]);
    return { kind, ...builders[kind]() } as Message;
  }

  /** A request that a learner may send. */
  request(): RpcRequest {
    const { nodeId, host } = this.#learner;
    const requestId = `lie-${this.#random.integer(0, 2 ** 30)}`;
    const nat = this.#flip() && ({ behindNat: true, localAddress: this.#address() } as const);
    const commands: readonly Proposal[] = [
      { kind: 'update-attributes', nodeId, attributes: this.#attributes() },
      { kind: 'acquire', requestId, nodeId, attributes: this.#attributes(), wanted: null, previous: [] },
      { kind: 'member-update', nodeId, name: host.name, address: this.#address(), port: host.port, ...nat },
    ];
    const side = {
      isLearner: this.#flip(),
      isOnlyVoter: this.#flip(),
      leads: this.#flip(),
      listsOther: this.#flip(),
    };
    const divergence = { name: host.name, ofSender: 'network shop', ofReceiver: '', side };
    return this.#random.chance(0.1)
      ? { method: 'history', divergence }
      : { method: 'propose', command: this.#pick(commands) };
  }

  /** `mayMoveHosts` is false for an only voter, which learns its address from any learner. */
  response(request: RpcRequest, mayMoveHosts: boolean): RpcAnswer | undefined {
    const { host } = this.#learner;
    const endpoint = { host: this.#pick([host.address, ...this.#addresses()]), port: host.port };
    switch (request.method) {
      case 'probe':
        return this.#learner.probeResponse({
          epoch: this.#state.epoch + this.#random.integer(0, 2),
          isLeader: this.#flip(),
          leader: endpoint,
          proof: 'AAAA',
          ...(mayMoveHosts && { seenAt: this.#address() }),
        });
      case 'history': {
        const index = this.#near(this.#state.index);
        const indexes = { lastIndex: index, stateIndex: 0, appliedIndex: index };
        const position = {
          term: this.#near(1),
          isLeader: this.#flip(),
          isOnlyVoter: this.#flip(),
          digest: DIGEST,
          ...indexes,
        };
        return { kind: 'history', position, sender: this.#pick(['member', 'replaced', 'unknown'] as const) };
      }
      case 'presence':
        return { kind: 'presence', found: this.#pick(['agent', 'subnet'] as const) };
      case 'whereabouts':
        return { kind: 'whereabouts', known: request.replicas.map((replica) => ({ replica, endpoint })) };
      default:
        return undefined;
    }
  }

  /** Its own promotion, or a configuration in which it is the only voter. */
  #entry(id: Pick<Entry, 'term' | 'index'>, receiver: ReplicaId): Entry {
    if (this.#flip()) return { ...id, kind: 'configuration', configuration: this.#ledByItself(receiver) };
    const { nodeId } = this.#learner;
    const payload = encodeCommand({ kind: 'member-role', nodeId, wantsVoter: true, time: this.#state.time });
    return { ...id, kind: 'command', payload };
  }

  #ledByItself(receiver: ReplicaId) {
    return { voters: [this.#learner.id], outgoing: [], learners: [receiver] };
  }

  /** Its own attributes, of which some are replaced. */
  #attributes(): LeaseAttributes {
    const own = ownLease(this.#state, this.#learner.nodeId)?.attributes;
    if (own === undefined) throw new Error('the faulty learner has no lease');
    const sometimes = <T extends object>(changes: T): T | undefined =>
      this.#random.chance(0.35) ? changes : undefined;
    const address = this.#address();
    return {
      ...own,
      ...sometimes({ publicIp: address }),
      ...sometimes({ interfaceIp: address }),
      ...sometimes({ linkMtu: this.#pick([1, 60, 65_535]) }),
      ...sometimes({ backendData: { VNI: this.#random.integer(1, 2), VtepMAC: this.#mac() } }),
      ...(this.#random.chance(0.2) && { behindNat: true }),
    };
  }

  #addresses(): readonly Ip[] {
    return [...this.#state.leases.values()].flatMap(({ attributes }) => attributes.publicIp ?? []);
  }

  #address(): Ip {
    return this.#pick(this.#random.chance(0.7) ? this.#addresses() : ODD_ADDRESSES);
  }

  #mac(): Mac {
    const inUse = [...this.#state.leases.values()].flatMap(
      ({ attributes }) => attributes.backendData?.VtepMAC ?? [],
    );
    return this.#pick(this.#flip() ? inUse : ODD_MACS);
  }

  #near(value: number): number {
    const nearby = Math.min(Math.max(0, value + this.#random.integer(-1, 3)), Number.MAX_SAFE_INTEGER);
    return this.#random.chance(0.8)
      ? nearby
      : this.#pick([0, 900, 2 ** 19, 2 ** 40, Number.MAX_SAFE_INTEGER]);
  }

  #flip(): boolean {
    return this.#random.chance(0.5);
  }

  #pick<T>(items: readonly T[]): T {
    const item = this.#random.pick(items);
    if (item === undefined) throw new Error('nothing to pick from');
    return item;
  }
}
