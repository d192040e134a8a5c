/**
 * Reports the hosts that need a recovery plan: those that are rolled back, damaged, in another epoch or have an outdated
 * CA, and this host after a recovery elsewhere. While there is such a host, it keeps asking the others for their status.
 * running-host.ts derives the advice from the responses.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import { CLAIMS_OF_CHANGES } from '../../api/problems/learner-claims.ts';
import type { Losses } from '../../api/problems/losses.ts';
import { type Step, stepText } from '../../api/problems/recovery-steps.ts';
import type { NodeRef, Problem } from '../../api/status.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { Membership } from '../cluster-file.ts';
import type { HostWithDiskFault } from '../peers/disk-faults.ts';
import { contactsOf, replicaStatusOf } from '../peers/replica-status.ts';
import { extraPauseMs } from '../peers/retry-pace.ts';
import type { Replica } from '../replica/replica.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';
import { compareEpochs, type Epoch, epochOf } from './epoch-order.ts';
import { EpochWatch, VOUCHING_MS } from './epoch-watch.ts';
import { type Report, recoveryPlan, unsurveyedAtRisk } from './recovery-plan.ts';
import { ReportedContents } from './reported-contents.ts';
import { type Advice, adviceFor, adviceForDiskFault, detectorsOf, type RunningHost } from './running-host.ts';
import { survey } from './survey.ts';

const INTERVAL_MS = 2_000;
/**
 * The pause between updates while the only finding is a claim by learners that this host has lost changes. Such a
 * claim may persist for a long time.
 */
const CLAIM_INTERVAL_MS = 10_000;
/**
 * The time without a response after which a connected host counts as ignoring its leader: two of the slowest
 * heartbeats.
 */
const IGNORING_MS = 6_000;
/** The maximum number of learners to query among those that claim that this host has lost changes. */
const CLAIMANTS_MAX = 8;

/** The responses to a survey; null if none was needed, or the first is under way. */
type Reports = readonly Report[] | null;

export class RecoveryPlanWatch implements AsyncDisposable {
  readonly #replica: Replica;
  readonly #membership: Membership;
  readonly #log: Log;
  readonly #epochs: EpochWatch;
  readonly #worker: Worker;
  readonly #contents: ReportedContents;
  readonly #stopListening: readonly (() => void)[];
  #reports: Reports = null;
  /** The problems that have been logged, while they last. */
  #logged: readonly string[] = [];

  constructor(replica: Replica, membership: Membership, log: Log) {
    this.#replica = replica;
    this.#membership = membership;
    this.#log = log;
    this.#contents = new ReportedContents(replica);
    this.#worker = new Worker({
      run: (signal) => this.#update(signal),
      onError: reportTo(log, 'epoch-watch-failed', 'Cannot ask other members where they stand.'),
    });
    const wake = (): void => this.#worker.wake();
    this.#epochs = new EpochWatch(replica, {
      clusterId: membership.clusterId,
      epoch: () => this.#epoch,
      ignoringPeers: () => this.#ignoringPeers(),
      onFound: wake,
      log,
    });

    replica.diskFaults.onChange = wake;
    replica.quorumAdvice = () => this.#quorumAdvice();
    replica.trust.claims.examiner = {
      onClaim: (learner) => {
        this.#epochs.askSoon(learner);
        wake();
      },
      lossesOf: (learners) => this.#lossesOfClaimants(learners),
    };
    this.#stopListening = [
      replica.sessions.onChange((peer) => this.#epochs.askSoon(peer)),
      replica.onChange(() => this.#checkRemoval()),
    ];
    wake();
  }

  get problems(): readonly Problem[] {
    return [
      ...this.#newerEpochProblems(),
      ...this.#olderEpochProblems(),
      ...this.#ownCaProblems(),
      ...this.#peerCaProblems(),
      ...this.#diskFaultProblems(),
    ];
  }

  /** Whether a rolled-back or damaged host has said that it has stopped, or has missed the last survey. */
  hasStopped(host: NodeId): boolean {
    const found = this.#replica.diskFaults.all.find(({ member }) => member.nodeId === host);
    if (found === undefined) return false;
    return found.fault !== null || this.#reports?.every(({ id }) => id !== host) === true;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const stop of this.#stopListening) stop();
    this.#replica.diskFaults.onChange = () => undefined;
    this.#replica.quorumAdvice = () => null;
    this.#replica.trust.claims.examiner = null;
    await Promise.all([this.#epochs[Symbol.asyncDispose](), this.#worker.close()]);
  }

  get #epoch(): Epoch {
    const { credentials, state } = this.#replica;
    return epochOf(this.#membership.epoch, credentials.caCert(state));
  }

  #ignoringPeers(): readonly ReplicaId[] {
    const replica = this.#replica;
    const overdueMs = performance.now() - IGNORING_MS;
    return [...replica.progress()]
      .filter(([peer, { lastActive }]) => lastActive < overdueMs && replica.isConnectedAndWritable(peer))
      .map(([peer]) => peer);
  }

  /**
   * Schedules a probe of the voters if this host seems to be removed. A voter with an outdated CA rejects newer members,
   * and only a probe tells that from a removal.
   */
  #checkRemoval(): void {
    const { removedBy, raft } = this.#replica;
    if (removedBy === null) return;
    for (const voter of raft.configuration.voters) this.#epochs.askSoon(voter);
  }

  async #update(signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    const reports = this.#needsSurvey() ? await this.#survey(signal) : null;
    // The other hosts' settings are fetched first, so that advice never appears without the changes that it would
    // discard.
    await this.#contents.refresh(this.#hostsToCompare(reports), signal);
    this.#reports = reports;
    if (signal.aborted) return;
    this.#logNew();

    const { newer, older } = this.#epochs;
    const isOver = newer === null && older.length === 0 && replica.diskFaults.isEmpty;
    if (!isOver) this.#worker.wake(INTERVAL_MS + extraPauseMs(replica.state));
    else if (this.#claimants().length > 0) this.#worker.wake(CLAIM_INTERVAL_MS);
  }

  #hostsToCompare(reports: Reports): readonly NodeRef[] {
    const dataAtRisk = this.#replica.diskFaults.all.flatMap(
      (host) => this.#adviceForDiskFault(host, reports)?.dataAtRisk ?? [],
    );
    return [...dataAtRisk.flatMap(({ kept, others }) => [kept, ...others]), ...this.#claimants()];
  }

  /** The learners that contradict this host, and may have changes that it has lost. */
  #claimants(): readonly NodeRef[] {
    const { claims } = this.#replica.trust;
    const learners = new Set(CLAIMS_OF_CHANGES.flatMap((kind) => claims.claimants(kind)));
    return this.#hostsOf([...learners]).slice(0, CLAIMANTS_MAX);
  }

  #lossesOfClaimants(learners: readonly ReplicaId[]): Losses | null {
    const [own] = this.#hostsOf([this.#replica.id]);
    return own === undefined ? null : this.#contents.losses(own, this.#hostsOf(learners));
  }

  #hostsOf(replicas: readonly ReplicaId[]): readonly NodeRef[] {
    const members = replicas.flatMap((id) => memberByReplica(this.#replica.state, id) ?? []);
    return members.map(({ nodeId, name }) => ({ id: nodeId, name }));
  }

  async #survey(signal: AbortSignal): Promise<readonly Report[]> {
    const replica = this.#replica;
    const { newer, older } = this.#epochs;
    const withDiskFault = replica.diskFaults.all.map(({ member }) => member);
    const involved = [
      ...(newer === null ? [] : [newer.member]),
      ...older,
      ...withDiskFault,
      ...detectorsOf(replica),
    ];
    const claimants = replica.trust.claims.claimants('rollback').slice(0, CLAIMANTS_MAX);
    const contacts = contactsOf(replica, [...involved.map(({ replicaId }) => replicaId), ...claimants]);

    const fault =
      newer === null ? undefined : ({ kind: 'missed-recovery', epoch: this.#membership.epoch } as const);
    const surveyor = { identity: replica.identity, membership: this.#membership, epoch: this.#epoch, fault };
    return await survey(surveyor, contacts, signal);
  }

  /**
   * Whether the other hosts must be asked for their status. While the cluster has a quorum, a rolled-back or
   * damaged host can simply rejoin, so no survey is needed. The exception is a fault that this host, as a learner,
   * knows only from refusing the peer's session: the voters may still accept that peer.
   */
  #needsSurvey(): boolean {
    const replica = this.#replica;
    const { newer, older } = this.#epochs;
    const withDiskFault = replica.diskFaults.all;
    if (newer !== null) return true;
    if (older.length + withDiskFault.length === 0) return false;

    const mayBeWrong = !replica.isVoter() && withDiskFault.some(({ fault }) => fault === null);
    return mayBeWrong || replicaStatusOf(replica, [])?.hasQuorum !== true;
  }

  /** The input for running-host.ts; null while the first survey is under way. */
  #asRunningHost(reports: Reports): RunningHost | null {
    if (reports === null && this.#needsSurvey()) return null;
    return { replica: this.#replica, epoch: this.#epoch, reports: reports ?? [] };
  }

  #stepFor(member: Member, epoch: Epoch): Step | undefined {
    const running = this.#asRunningHost(this.#reports);
    return running === null ? undefined : adviceFor(running, member, epoch)?.step;
  }

  #adviceForDiskFault(host: HostWithDiskFault, reports: Reports): Advice | null {
    const running = this.#asRunningHost(reports);
    return running && adviceForDiskFault(running, host);
  }

  #newerEpochProblems(): readonly Problem[] {
    const { newer } = this.#epochs;
    const own = memberByReplica(this.#replica.state, this.#replica.id);
    if (newer === null || own === undefined) return [];

    const { name } = newer.member;
    const found = this.#stepFor(own, this.#epoch);
    if (found === undefined) return [];

    // Even if no host of the newer epoch responds now, that epoch has replaced this host's, so the advice is still to
    // join it.
    const isReached = this.#reports?.some(({ epoch }) => compareEpochs(epoch, this.#epoch) > 0) === true;
    const step: Step = isReached ? found : { kind: 'join', host: own.name, voter: name };
    return [problem('newer-epoch', { name, theirs: newer.number, ours: this.#membership.epoch, step })];
  }

  #olderEpochProblems(): readonly Problem[] {
    return this.#epochs.older.flatMap((member) => {
      const step = this.#stepFor(member, EARLIER);
      if (step === undefined) return [];
      return problem('peer-in-older-epoch', {
        name: member.name,
        step,
        affected: this.#affected(member, step),
      });
    });
  }

  #ownCaProblems(): readonly Problem[] {
    const replica = this.#replica;
    if ((replica.trust.proofs.outrunForMs ?? 0) < VOUCHING_MS) return [];
    const step = recoveryPlan({ kind: 'outdated-ca', host: replica.nameOf(replica.id), voter: null });
    return [problem('ca-outdated', { step })];
  }

  #peerCaProblems(): readonly Problem[] {
    const replica = this.#replica;
    const { leader } = replica.raft;
    const voter = leader === null ? null : replica.nameOf(leader);
    return this.#epochs.withOutdatedCa.map(({ name, replicaId }) => {
      const step = recoveryPlan({ kind: 'outdated-ca', host: name, voter });
      return problem('peer-ca-outdated', {
        name,
        isVoter: replica.isVoter(replicaId),
        step,
        affected: [name],
      });
    });
  }

  #diskFaultProblems(): readonly Problem[] {
    const replica = this.#replica;
    return replica.diskFaults.all.flatMap((host) => {
      const advice = this.#adviceForDiskFault(host, this.#reports);
      if (advice === null) return [];

      const { member, fault } = host;
      const { step } = advice;
      const isDamaged = fault?.kind === 'damaged';
      // Report no problem if the damaged host only has to wait or rejoin, because it rejoins by itself.
      if (isDamaged && (step.kind === 'rejoin' || step.kind === 'wait')) return [];

      return problem(isDamaged ? 'peer-database-damaged' : 'peer-rolled-back', {
        name: member.name,
        isVoter: replica.isVoter(member.replicaId),
        step,
        affected: this.#affected(member, step),
        losses: this.#lossesBy(advice),
      });
    });
  }

  /**
   * The changes that following this advice would discard, or null. Includes the changes of learners that contradict this
   * host, because `#affected` suppresses the separate problem that would list them.
   */
  #lossesBy({ step, dataAtRisk }: Advice): Losses | null {
    const [own] = this.#hostsOf([this.#replica.id]);
    if (own === undefined) return null;

    const unsurveyed = unsurveyedAtRisk(step, own, this.#claimants(), this.#reports ?? []);
    const others = [...(dataAtRisk?.others ?? []), ...unsurveyed];
    return others.length === 0 ? null : this.#contents.losses(dataAtRisk?.kept ?? own, others);
  }

  /**
   * The hosts whose absence a problem explains, so that they get no problem of their own. Without a quorum, these include
   * all missing voters, and the hosts that object to this host, which would otherwise get conflicting advice.
   */
  #affected({ name }: Member, { kind }: Step): readonly string[] {
    const lacksQuorum = kind === 'recover' || kind === 'start';
    const others = lacksQuorum ? [...this.#replica.missingVoters(), ...this.#objectors()] : [];
    return [...new Set([name, ...others.map((host) => host.name)])];
  }

  /**
   * The hosts that object to this host: the learners that contradict it, and the hosts that respond to a
   * survey but seem stopped because they refuse a session.
   */
  #objectors(): readonly NodeRef[] {
    const responding = new Set(this.#reports?.map(({ id }) => id));
    const disconnected = this.#replica
      .peers()
      .flatMap(({ replica, connected }) => (connected ? [] : replica));
    return [...this.#claimants(), ...this.#hostsOf(disconnected).filter(({ id }) => responding.has(id))];
  }

  #quorumAdvice(): string | null {
    const steps = this.#replica.diskFaults.all.map(
      (host) => this.#adviceForDiskFault(host, this.#reports)?.step,
    );
    const step = steps.find((one) => one?.kind === 'recover' || one?.kind === 'start');
    return step === undefined ? null : stepText(step);
  }

  #logNew(): void {
    const problems = this.problems;
    for (const { code, text, fix } of problems) {
      if (this.#logged.includes(text)) continue;
      if (code === 'newer-epoch') this.#log.error('newer-epoch', text, { fix });
      if (code === 'peer-rolled-back') this.#log.warn('peer-rolled-back', text, { fix });
    }
    this.#logged = problems.map(({ text }) => text);
  }
}

/** Stands for any epoch before this host's. */
const EARLIER: Epoch = { number: 0, cas: [] };
