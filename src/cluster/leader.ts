/**
 * Requests to the leader of the cluster: how one gets there from any replica, and how a replica serves them while it
 * leads. They are a command for the log, a proof that the leader still leads (for reads that must show every
 * acknowledged write), and that another voter is to lead. Who may ask for what is decided before (rpc-server.ts).
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Membership, RaftNode, ReplicaId, TransferOutcome } from '../../raft/index.ts';
import { deadline, untilAborted } from '../deadline.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import type { Log } from '../observe/log.ts';
import {
  type Command,
  commandVersion,
  decodeCommand,
  encodeCommand,
  type Proposal,
  UnknownCommandError,
} from '../state/command.ts';
import type { CommandResult } from '../state/command-result.ts';
import type { ClusterTime, NodeId } from '../state/lease.ts';
import type { ClusterState } from '../state/state.ts';
import type {
  AppliedAnswer,
  NotLeaderAnswer,
  ProposeRequest,
  ReadIndexRequest,
  RpcAnswer,
  TransferRequest,
  UncertainAnswer,
} from './rpc.ts';

export type LeaderRequest = ProposeRequest | ReadIndexRequest | TransferRequest;

/** The replica that has a request, and its ways to an answer. */
export interface Asker {
  readonly id: ReplicaId;
  /** The current leader; null while none is known. */
  leader(): ReplicaId | null;
  /** Serves the request on this replica. */
  serve(request: LeaderRequest): Promise<RpcAnswer>;
  /** Sends the request to another replica; undefined when that replica cannot be reached now. */
  ask(to: ReplicaId, request: LeaderRequest, signal: AbortSignal): Promise<RpcAnswer | undefined>;
  /** Says which voters are missing, for a caller whose time ran out. */
  noQuorum(): TsflannelError;
}

const RETRY_MS = 50;
/**
 * Time for one attempt. A leader that is paused or cut off must not use up the caller's: another one may lead by then.
 */
const ATTEMPT_MS = 2_000;
/** Pause between two rounds in which all members are asked for their feature level. */
const RAISE_PAUSE_MS = 10_000;

/**
 * Resolves with the leader's answer of this kind. Tries again while leadership moves and answers are lost; a request
 * that is served twice does no harm, because commands carry ids by which the state machine recognises them. Throws
 * TsflannelError: the leader's refusal, or who is missing when the signal aborts.
 */
export async function askLeader<K extends RpcAnswer['kind']>(
  asker: Asker,
  request: LeaderRequest,
  kind: K,
  signal: AbortSignal,
): Promise<Extract<RpcAnswer, { kind: K }>> {
  while (!signal.aborted) {
    const answer = await askOnce(asker, request, deadline(ATTEMPT_MS, signal));
    if (answer !== undefined && isKind(answer, kind)) return answer;
    if (answer?.kind === 'refused') throw new TsflannelError(answer.refusal);
    await delay(RETRY_MS, undefined, { signal }).catch(() => undefined); // the loop sees the abort
  }
  throw asker.noQuorum();
}

async function askOnce(
  asker: Asker,
  request: LeaderRequest,
  signal: AbortSignal,
): Promise<RpcAnswer | undefined> {
  const leader = asker.leader();
  if (leader === null) return undefined;
  if (leader !== asker.id) return await asker.ask(leader, request, signal);
  // A leader that has lost its majority gets its answer only when it steps down.
  return await untilAborted(asker.serve(request), signal);
}

/** Waits until this replica has applied the log up to `index`. False when the signal aborts first. */
export async function hasApplied(
  node: Pick<RaftNode<unknown>, 'status' | 'onApplied'>,
  index: number,
  signal: AbortSignal,
): Promise<boolean> {
  if (node.status().applied >= index) return true;
  let stopListening = (): void => undefined;
  const reached = new Promise<boolean>((resolve) => {
    stopListening = node.onApplied((applied) => (applied >= index ? resolve(true) : undefined));
  });
  const isReached = await untilAborted(reached, signal);
  stopListening();
  return isReached === true;
}

function isKind<K extends RpcAnswer['kind']>(
  answer: RpcAnswer,
  kind: K,
): answer is Extract<RpcAnswer, { kind: K }> {
  return answer.kind === kind;
}

export interface LeadershipParts {
  readonly node: Pick<
    RaftNode<CommandResult>,
    'status' | 'propose' | 'changeConfiguration' | 'readIndex' | 'transferLeadership'
  >;
  state(): ClusterState | null;
  now(): ClusterTime;
  isConnected(replica: ReplicaId): boolean;
  nameOf(replica: ReplicaId): string;
  /** The feature level that a member knows; null while it cannot be asked. */
  levelOf(replica: ReplicaId): Promise<number | null>;
  readonly log: Log;
}

/** Serves requests while this replica leads. On any other replica each request is answered with `not-leader`. */
export class Leadership {
  readonly #parts: LeadershipParts;
  readonly #leaving = new Set<NodeId>();
  #raisingTo: number | null = null;
  /** When the members may be asked again for the level that they know. */
  #raiseAgainAtMs = 0;

  constructor(parts: LeadershipParts) {
    this.#parts = parts;
  }

  /** Members whose removal is under way. They must not become voters or learners again. */
  get leaving(): ReadonlySet<NodeId> {
    return this.#leaving;
  }

  /** The feature level that the cluster is about to get; usually null. No host with a lower level may be admitted now. */
  get raisingTo(): number | null {
    return this.#raisingTo;
  }

  /** Serves a request to the leader. Throws TsflannelError for a command that must not get into the log. */
  async serve(request: LeaderRequest): Promise<RpcAnswer> {
    switch (request.method) {
      case 'propose':
        return await this.propose(request.command);
      case 'read-index':
        return await this.#readIndex();
      case 'transfer-leadership':
        return await this.handOver(request.target);
    }
  }

  /** Stamps the command with the cluster's time, and resolves when it is applied here. Throws as `serve` does. */
  async propose(proposal: Proposal): Promise<AppliedAnswer | NotLeaderAnswer | UncertainAnswer> {
    const { role, leader } = this.#parts.node.status();
    if (role !== 'leader') return { kind: 'not-leader', leader };
    return proposal.kind === 'member-remove' ? await this.#remove(proposal) : await this.#append(proposal);
  }

  /** Makes these replicas the voters and learners; resolves when they are, or the change has failed. */
  async changeConfiguration(target: Membership): Promise<void> {
    await this.#parts.node.changeConfiguration(target);
  }

  /** Lets `target` lead, or else the connected voter that has most of the log. */
  async handOver(target: ReplicaId | null): Promise<RpcAnswer> {
    const { node, nameOf } = this.#parts;
    const { id, role } = node.status();
    if (target === id && role === 'leader') return { kind: 'transferred', leader: id };
    const heir = target ?? this.#heir();
    if (heir === null) return { kind: 'refused', refusal: noOtherVoter() };
    return transferAnswer(await node.transferLeadership(heir), heir, nameOf(heir));
  }

  async #append(proposal: Proposal): Promise<AppliedAnswer | UncertainAnswer> {
    const { node, state, now, log } = this.#parts;
    const level = commandVersion({ ...proposal, time: now() });
    if (proposal.kind !== 'raise-level' && level > (state()?.featureLevel ?? Infinity))
      await this.#raiseLevel(level);
    const outcome = await node.propose(checkedBytes({ ...proposal, time: now() }, state()));
    if (outcome.kind !== 'applied') return { kind: 'uncertain' };
    const { index, result } = outcome;
    log.debug('command-applied', `A command is applied: ${result.kind}.`, { index });
    return { kind: 'applied', index, result };
  }

  /**
   * Raises the feature level of the cluster when something first needs it, and only if all members know it: one that
   * does not would stop at such a command for ever.
   */
  async #raiseLevel(level: number): Promise<void> {
    const { node, state, levelOf, log } = this.#parts;
    const { featureLevel } = state() ?? {};
    if (featureLevel === undefined || this.#raisingTo !== null || performance.now() < this.#raiseAgainAtMs)
      return;
    this.#raiseAgainAtMs = performance.now() + RAISE_PAUSE_MS;
    this.#raisingTo = level;
    try {
      const { term } = node.status();
      // Changes nothing, but once it is applied, so is every join that was proposed before.
      const before = await this.#append({ kind: 'raise-level', featureLevel });
      if (before.kind !== 'applied') return;
      const members = [...(state()?.members.values() ?? [])];
      const known = await Promise.all(members.map(({ replicaId }) => levelOf(replicaId)));
      const older = members.filter((_, index) => (known[index] ?? 0) < level).map(({ name }) => name);
      if (older.length > 0) {
        log.info(
          'level-kept',
          'Some hosts run an older version, or do not answer: new features wait for them.',
          {
            hosts: older,
          },
        );
        return;
      }
      // Another leader may have admitted somebody meanwhile.
      if (node.status().term === term) await this.#append({ kind: 'raise-level', featureLevel: level });
    } finally {
      this.#raisingTo = null;
    }
  }

  /**
   * Takes a voter's vote before its record: nobody listens to a replica without a record, and a configuration that
   * still needs its vote could never be left.
   */
  async #remove(
    proposal: Proposal & { readonly kind: 'member-remove' },
  ): Promise<AppliedAnswer | UncertainAnswer> {
    const { node, state } = this.#parts;
    const { id, configuration } = node.status();
    const target = state()?.members.get(proposal.nodeId)?.replicaId;
    // The next leader removes this host. If no other voter takes over, this one removes itself and then steps down.
    if (target === id && (await this.handOver(null)).kind === 'transferred') return { kind: 'uncertain' };
    const { voters, learners } = configuration;
    this.#leaving.add(proposal.nodeId);
    try {
      if (target !== undefined && voters.includes(target)) {
        const others = voters.filter((voter) => voter !== target);
        const outcome = await node.changeConfiguration({ voters: others, learners });
        if (outcome.kind !== 'applied') return { kind: 'uncertain' };
      }
      return await this.#append(proposal);
    } finally {
      this.#leaving.delete(proposal.nodeId);
    }
  }

  async #readIndex(): Promise<RpcAnswer> {
    const answer = await this.#parts.node.readIndex();
    if (answer.kind === 'ready') return { kind: 'read-index', index: answer.index };
    return answer.kind === 'lost' ? { kind: 'uncertain' } : answer;
  }

  #heir(): ReplicaId | null {
    const { node, isConnected } = this.#parts;
    const { id, configuration, progress } = node.status();
    const matchOf = (voter: ReplicaId): number => progress.get(voter)?.match ?? 0;
    const [heir] = configuration.voters
      .filter((voter) => voter !== id && isConnected(voter))
      .toSorted((a, b) => matchOf(b) - matchOf(a));
    return heir ?? null;
  }
}

/**
 * The command as it goes into the log. Throws TsflannelError for one that a replica could not read, whoever proposed
 * it: with a field that is malformed or too long, or above the feature level of the cluster. It would stop every
 * replica, and again at each start.
 */
export function checkedBytes(command: Command, state: ClusterState | null): Uint8Array {
  // Raising the level is the one command that is above the cluster's level on purpose.
  const isAbove =
    command.kind !== 'raise-level' && commandVersion(command) > (state?.featureLevel ?? Infinity);
  if (isAbove) throw new TsflannelError(aboveLevel(command.kind));
  try {
    const bytes = encodeCommand(command);
    decodeCommand(bytes);
    return bytes;
  } catch (cause) {
    if (!(cause instanceof UnknownCommandError) && !(cause instanceof RangeError)) throw cause;
    const refusal = refuse(
      'malformed-command',
      EXIT.usage,
      `The cluster does not take this ${command.kind}: one of its values is malformed or too long.`,
      'Check the name, the addresses and the other options that were given.',
    );
    throw new TsflannelError(refusal, { cause });
  }
}

function aboveLevel(kind: string): Refusal {
  return refuse(
    'feature-level',
    EXIT.usage,
    `The cluster does not take this ${kind} yet: some of its hosts may run a version that cannot read it.`,
    'Upgrade tsflannel on all hosts, then run the command again.',
  );
}

function transferAnswer(outcome: TransferOutcome, target: ReplicaId, name: string): RpcAnswer {
  switch (outcome.kind) {
    case 'transferred':
      return { kind: 'transferred', leader: target };
    case 'not-leader':
      return { kind: 'not-leader', leader: outcome.leader };
    case 'in-progress':
      return { kind: 'uncertain' };
    case 'invalid':
      return { kind: 'refused', refusal: cannotLead(name) };
    case 'timed-out':
      return { kind: 'refused', refusal: transferTimedOut(name) };
  }
}

function cannotLead(name: string): Refusal {
  return refuse(
    'cannot-lead',
    EXIT.failed,
    `Host ${name} cannot lead: it does not vote.`,
    'Name a voter ("tsflannel members"), or make it one first with "tsflannel member promote".',
  );
}

function transferTimedOut(name: string): Refusal {
  return refuse(
    'transfer-timed-out',
    EXIT.timeout,
    `Host ${name} did not take over in time, so the leader stays the same.`,
    'Check that the host is up ("tsflannel members"), or name another one.',
  );
}

function noOtherVoter(): Refusal {
  return refuse(
    'no-other-voter',
    EXIT.failed,
    'There is no other voter that could lead.',
    'Make one with "tsflannel member promote", or join a host that may vote.',
  );
}
