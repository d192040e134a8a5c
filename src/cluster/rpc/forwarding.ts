/**
 * Serves `forward` requests: a voter sends a member's query on to a member that the sender has no session with. The
 * query goes only over an open session and cannot be a `forward` itself, so it makes nobody connect and cannot loop.
 * rpc-server.ts has checked beforehand that the sender may make the query.
 */
import type { RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { type RequestOf, type RpcAnswer, type RpcClient, refused } from './rpc.ts';

/** The most queries that a voter forwards at the same time, for one sender and for all together. */
export const FORWARDS_PER_SENDER_MAX = 64;
export const FORWARDS_MAX = 512;
/** How long a voter waits for the response to a forwarded query. */
const FORWARD_MS = 15_000;

export interface ForwardingReplica extends RpcClient {
  readonly id: ReplicaId;
  readonly raft: Pick<RaftStatus, 'configuration'>;
  reachesAgent(replica: ReplicaId): boolean;
}

export class Forwarder {
  readonly #replica: ForwardingReplica;
  /** The sender of each query that awaits its response. */
  readonly #open = new Set<{ readonly sender: ReplicaId | null }>();

  constructor(replica: ForwardingReplica) {
    this.#replica = replica;
  }

  /** Resolves with the response of the member `to`, or with the error `no-answer` if there is none. */
  async forward(sender: ReplicaId | null, { to, query }: RequestOf<'forward'>): Promise<RpcAnswer> {
    const replica = this.#replica;
    if (!replica.raft.configuration.voters.includes(replica.id) || !replica.reachesAgent(to))
      return refused(notResponding());
    const ofSender = [...this.#open].filter((open) => open.sender === sender).length;
    if (ofSender >= FORWARDS_PER_SENDER_MAX || this.#open.size >= FORWARDS_MAX) return refused(tooMany());
    const entry = { sender };
    this.#open.add(entry);
    try {
      return (await replica.ask(to, query, deadline(FORWARD_MS))) ?? refused(notResponding());
    } finally {
      this.#open.delete(entry);
    }
  }
}

/** The error for a host that is not responding. `host` is its name, if that is known. */
export function notResponding(host?: string): UserError {
  const text = `${host === undefined ? 'The requested host' : `Host ${host}`} is not responding.`;
  return userError('no-answer', EXIT.timeout, text, 'Check that it is up and that its agent is running.');
}

function tooMany(): UserError {
  const text = 'The voter is already forwarding too many requests to other hosts.';
  return userError('asked-too-often', EXIT.failed, text, 'Try again in a second.');
}
