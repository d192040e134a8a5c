/**
 * Reports hosts whose committed history differs from this host's, as after a VM snapshot that the rollback
 * check has missed. Hosts compare when a session opens, and then at intervals. The host that finds a
 * difference tells the other, so that both report it. Nothing is changed: the user decides which history
 * stays.
 */
import type { Caller, ReplicaId } from '../../../raft/index.ts';
import { list } from '../../api/problems/definition.ts';
import type { Problem } from '../../api/status.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { Replica } from '../replica/replica.ts';
import type { HistoryPosition, HistorySide, TokenLists } from '../rpc/history-protocol.ts';
import type { AnswerOf, RequestOf } from '../rpc/rpc.ts';
import { inventoryOf, lostItems } from '../state/inventory.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';
import { compareHistories, membershipIn, positionOf, type Verdict } from '../trust/history-comparison.ts';
import { divergenceProblem, pendingProblem } from './divergence.ts';
import { identifySender, requestHistory } from './history-request.ts';
import {
  INTERVAL_MS,
  isCompared,
  longestIntervalMs,
  type Pace,
  paceOf,
  peersToCompare,
  takesTurns,
} from './history-schedule.ts';
import { lostRevocations, tokenListsOf } from './revocations.ts';

const REQUEST_MS = 5_000;
/** How long to wait for the entries that the other host has already applied. */
const CATCH_UP_MS = 2_000;
/**
 * For how many intervals a difference is reported without being seen again. The report must expire, because the other
 * host may have been reinstalled.
 */
const SHOWN_INTERVALS = 3;

export interface HistoryWatchOptions {
  readonly log: Log;
  /** Called when a difference is first reported. */
  readonly onDiverged: () => void;
  /** Called when a member knows this host under a later replica id: this data directory is outdated. */
  readonly onReplaced: (reporter: Member) => void;
  /** Whether another host has stopped because it is rolled back or damaged. */
  readonly hasStopped: (host: NodeId) => boolean;
}

/** What a comparison has shown of the other host. */
interface Findings {
  readonly name: string;
  /** What only this host has, and what only the other has, in words. Needs the other host's inventory. */
  readonly losses?: { readonly onlyHere: string; readonly onlyThere: string };
  readonly side?: HistorySide | undefined;
  readonly tokens?: TokenLists | undefined;
}

interface Divergence extends Findings {
  /** The replica id in the other host's record. It changes when that host is removed or joins again. */
  readonly recordedAs: ReplicaId | undefined;
  readonly confirmedAtMs: number;
}

export class HistoryWatch implements AsyncDisposable {
  readonly #replica: Replica;
  readonly #options: HistoryWatchOptions;
  readonly #worker: Worker;
  readonly #divergences = new Map<NodeId, Divergence>();
  readonly #phase = Math.random();
  /** The values of `raft.leader`, `conflictWith` and `removedBy` whose change last scheduled a comparison. */
  #circumstances = '';

  constructor(replica: Replica, options: HistoryWatchOptions) {
    this.#replica = replica;
    this.#options = options;
    this.#worker = new Worker({
      run: (signal) => this.#compareAll(signal),
      retryMs: INTERVAL_MS,
      onError: reportTo(
        options.log,
        'history-check-failed',
        'Cannot compare the cluster state with other hosts.',
      ),
    });

    replica.historyServer = (caller, request) => this.#respond(caller, request);
    replica.sessions.onChange((peer) => {
      if (replica.reachesAgent(peer) && isCompared(replica, peer)) this.#compareSoon();
    });
    replica.onChange(() => this.#followReplica());
    this.#followReplica();
  }

  get problems(): readonly Problem[] {
    const replica = this.#replica;
    const current = [...this.#divergences].filter(
      ([nodeId]) => this.#isReported(nodeId) && !this.#isSuperseded(nodeId),
    );
    if (current.length === 0 && replica.conflictWith !== null)
      return [pendingProblem(replica.nameOf(replica.id), replica.nameOf(replica.conflictWith))];
    return current.map(([nodeId, findings]) => this.#problemOf(nodeId, findings));
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.#replica.historyServer = null;
    return this.#worker.close();
  }

  #followReplica(): void {
    const { raft, conflictWith, removedBy } = this.#replica;
    const circumstances = [raft.leader, conflictWith, removedBy].join();
    if (circumstances === this.#circumstances) return;
    this.#circumstances = circumstances;
    this.#compareSoon();
  }

  get #pace(): Pace {
    return paceOf(this.#replica, this.#phase);
  }

  #compareSoon(): void {
    this.#worker.wake(this.#pace.delayMs);
  }

  async #compareAll(signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    const members = peersToCompare(replica).flatMap((peer) => memberByReplica(replica.state, peer) ?? []);
    await Promise.all(members.map((member) => this.#check(member, signal)));
    this.#worker.wake(this.#pace.intervalMs);
  }

  async #check(member: Member, signal: AbortSignal): Promise<void> {
    const verdict = await this.#compare(member, signal);
    if (verdict === 'same') {
      this.#divergences.delete(member.nodeId);
      this.#replica.trust.withdraw('history', member.replicaId);
    }
    if (verdict === 'diverged') await this.#report(member, signal);

    const isLeader = member.replicaId === this.#replica.raft.leader;
    if (verdict === 'undecided' && isLeader && !takesTurns(this.#replica)) this.#compareSoon();
  }

  /** Compares this host's history with a member's. Resolves with null if there is nothing to compare. */
  async #compare(member: Member, signal: AbortSignal): Promise<Verdict | null> {
    const replica = this.#replica;
    if (member.replicaId === replica.conflictWith) return 'diverged';
    const before = this.#position();
    if (before === undefined) return null;

    const response = await requestHistory(replica, member, {}, deadline(REQUEST_MS, signal));
    if (response === undefined) return null;
    if (response.sender === 'replaced') {
      if (replica.trust.countsOrReport('rollback', member.replicaId)) this.#options.onReplaced(member);
      return null;
    }

    const verdict = compareHistories(before, response, this.#position() ?? before);
    if (verdict !== 'undecided') return verdict;

    // States can be compared only at a common index, which this host may reach in a moment.
    const caughtUp = await replica.until(
      () => (replica.raft.applied >= response.position.stateIndex ? this.#position() : undefined),
      deadline(CATCH_UP_MS, signal),
    );
    return caughtUp === undefined ? 'undecided' : compareHistories(before, response, caughtUp);
  }

  /** Finds out how the states differ, and tells the other host. */
  async #report(member: Member, signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    const response = await requestHistory(
      replica,
      member,
      { wantsInventory: true },
      deadline(REQUEST_MS, signal),
    );
    // Stop if the member has left during the request. Otherwise it would be reported as a host that only the other
    // history knows.
    if (replica.state?.members.has(member.nodeId) !== true) return;
    const { nodeId, name } = member;
    if (response?.inventory === undefined)
      return this.#record(nodeId, this.#divergences.get(nodeId) ?? { name });

    const own = inventoryOf(replica.state);
    const onlyHere = list(lostItems(response.inventory, own));
    const onlyThere = list(lostItems(own, response.inventory));
    const side = response.side ?? { ...this.#presumedSide(nodeId), listsOther: response.sender === 'member' };
    this.#record(nodeId, { name, losses: { onlyHere, onlyThere }, side, tokens: response.tokens });

    const divergence = {
      name: replica.nameOf(replica.id),
      ofSender: onlyHere,
      ofReceiver: onlyThere,
      side: this.#ownSide(nodeId),
      tokens: tokenListsOf(replica.state),
    };
    await requestHistory(replica, member, { divergence }, deadline(REQUEST_MS, signal));
  }

  #respond(caller: Caller, request: RequestOf<'history'>): AnswerOf<'history'> | null {
    const { state, sessions } = this.#replica;
    const host = identifySender(this.#replica, caller, request);
    if (host === null || state === null || sessions.isHeld) return null;

    const sender = membershipIn(state, host.nodeId, host.replicaId);
    const position = this.#position();
    if (sender === 'removed' || position === undefined) return null;

    if (request.divergence !== undefined && sender !== 'replaced') {
      const { name, ofSender, ofReceiver, side, tokens } = request.divergence;
      const recordedName = state.members.get(host.nodeId)?.name;
      const losses = { onlyHere: ofReceiver, onlyThere: ofSender };
      this.#record(host.nodeId, { name: recordedName ?? name, losses, side, tokens });
    }

    return {
      kind: 'history',
      position,
      sender,
      ...(request.wantsInventory && {
        inventory: inventoryOf(state),
        side: this.#ownSide(host.nodeId),
        tokens: tokenListsOf(state),
      }),
    };
  }

  /**
   * This replica's position in its history; undefined until the log has reached this replica's join, and
   * after its removal.
   */
  #position(): HistoryPosition | undefined {
    const { id, raft, state, isOnlyVoter } = this.#replica;
    if (state === null || memberByReplica(state, id) === undefined) return undefined;
    return positionOf(raft, state, isOnlyVoter);
  }

  #record(nodeId: NodeId, findings: Findings): void {
    const recordedAs = this.#replica.state?.members.get(nodeId)?.replicaId;
    if (!this.#replica.trust.countsOrReport('history', recordedAs)) return;

    const isNew = !this.#isReported(nodeId);
    this.#divergences.set(nodeId, { ...findings, recordedAs, confirmedAtMs: performance.now() });
    if (!isNew) return;

    const { text, fix } = this.#problemOf(nodeId, findings);
    this.#options.log.error('history-diverged', text, { fix });
    this.#options.onDiverged();
  }

  #isReported(nodeId: NodeId): boolean {
    const divergence = this.#divergences.get(nodeId);
    const shownMs = SHOWN_INTERVALS * longestIntervalMs(this.#replica);
    if (divergence === undefined || performance.now() - divergence.confirmedAtMs > shownMs) return false;
    return divergence.recordedAs === this.#replica.state?.members.get(nodeId)?.replicaId;
  }

  /**
   * Whether to hide that another host's log has diverged from ours, because that host has stopped with rolled-back or
   * damaged data. A separate problem reports the stop, and picks the host to recover from among all hosts. The advice
   * for a divergence compares only two, so every learner would recommend itself. If a conflict with the leader has
   * halted this replica, the divergence is still shown, because this host needs the advice on recovery too.
   */
  #isSuperseded(nodeId: NodeId): boolean {
    return this.#replica.conflictWith === null && this.#options.hasStopped(nodeId);
  }

  #ownSide(other: NodeId): HistorySide {
    const replica = this.#replica;
    const own = memberByReplica(replica.state, replica.id);
    return {
      isLearner: !replica.isVoter(),
      isOnlyVoter: replica.isOnlyVoter,
      leads: this.#leadsWithout(other),
      listsOther: replica.state?.members.has(other) === true,
      ...(own && { endpoint: { ip: own.address, port: own.port } }),
    };
  }

  /** True if this host's history has a quorum, without counting hosts that have another history. */
  #leadsWithout(other: NodeId): boolean {
    const replica = this.#replica;
    const { leader, configuration } = replica.raft;
    const nodeOf = (id: ReplicaId): NodeId | undefined => memberByReplica(replica.state, id)?.nodeId;
    const agrees = (node: NodeId | undefined): boolean =>
      node !== undefined && node !== other && !this.#isReported(node);

    if (replica.halted !== null) return false;
    if (!replica.isVoter()) return leader !== null && agrees(nodeOf(leader));
    const { voters } = configuration;
    const present = voters.filter(
      (id) => id === replica.id || (replica.isConnectedAndWritable(id) && agrees(nodeOf(id))),
    );
    return 2 * present.length > voters.length;
  }

  /** The other host's `HistorySide`, inferred from this host's records, for a host that has sent none. */
  #presumedSide(other: NodeId): HistorySide {
    const { state, raft, conflictWith } = this.#replica;
    const { voters } = raft.configuration;
    const id = state?.members.get(other)?.replicaId;
    const isVoter = id !== undefined && voters.includes(id);
    const leads = id === (conflictWith ?? raft.leader);
    return {
      isLearner: !isVoter && !leads,
      isOnlyVoter: isVoter && voters.length === 1,
      leads,
      listsOther: true,
    };
  }

  #problemOf(other: NodeId, { name, losses, side, tokens }: Findings): Problem {
    const replica = this.#replica;
    const { state } = replica;
    const ownTokens = state === null ? undefined : tokenListsOf(state);
    const told = side ?? this.#presumedSide(other);

    // The other host also counts as a learner if this host's records say so. A learner that posed as a voter could
    // otherwise suppress the warning that recovering from it gives it control of the cluster.
    const isLearner =
      told.isLearner || (state?.members.has(other) === true && this.#presumedSide(other).isLearner);

    return divergenceProblem({
      own: {
        ...this.#ownSide(other),
        name: replica.nameOf(replica.id),
        items: losses?.onlyHere ?? null,
        revoked: lostRevocations(tokens, ownTokens),
      },
      other: {
        ...told,
        isLearner,
        name,
        items: losses?.onlyThere ?? null,
        revoked: lostRevocations(ownTokens, tokens),
      },
      isBound: memberByReplica(state, replica.id)?.wantsVoter === false,
      isHalted: replica.conflictWith !== null,
    });
  }
}
