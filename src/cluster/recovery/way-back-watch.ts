/**
 * The way back as a running agent sees it: for the hosts that it knows to be rolled back or damaged, for those of another
 * epoch, and for itself after a recovery elsewhere. While there is such a host, it keeps surveying the others.
 */
import { problem } from '../../api/problems/catalogue.ts';
import { type Step, stepText } from '../../api/problems/way-back.ts';
import type { Problem } from '../../api/status.ts';
import { type Log, reportTo } from '../../lib/log.ts';
import { Worker } from '../../lib/worker.ts';
import type { Membership } from '../cluster-file.ts';
import { extraPauseMs } from '../peers/retry-pace.ts';
import { contactsOf, standingOf, votersNamed } from '../peers/standing.ts';
import type { UnfitHost } from '../peers/unfit-hosts.ts';
import type { Replica } from '../replica/replica.ts';
import type { Member } from '../state/members/member.ts';
import { memberByReplica } from '../state/state.ts';
import { compareEpochs, type Epoch, epochOf } from './epoch-order.ts';
import { EpochWatch } from './epoch-watch.ts';
import { survey } from './survey.ts';
import { type Report, wayBack } from './way-back.ts';

const INTERVAL_MS = 2_000;

export class WayBackWatch implements AsyncDisposable {
  readonly #replica: Replica;
  readonly #membership: Membership;
  readonly #log: Log;
  readonly #epochs: EpochWatch;
  readonly #worker: Worker;
  /** The responses to the last survey; null if none was needed, or the first is under way. */
  #reports: readonly Report[] | null = null;
  /** The problems that have been logged, while they last. */
  #logged: readonly string[] = [];

  constructor(replica: Replica, membership: Membership, log: Log) {
    this.#replica = replica;
    this.#membership = membership;
    this.#log = log;
    this.#worker = new Worker({
      run: (signal) => this.#update(signal),
      onError: reportTo(log, 'epoch-watch-failed', 'Cannot ask other members where they stand.'),
    });
    const wake = (): void => this.#worker.wake();
    const { clusterId } = membership;
    this.#epochs = new EpochWatch(replica, { clusterId, epoch: () => this.#epoch, onFound: wake, log });
    replica.unfitHosts.onChange = wake;
    replica.quorumAdvice = () => this.#quorumAdvice();
    wake();
  }

  get problems(): readonly Problem[] {
    return [...this.#newerEpochProblems(), ...this.#olderEpochProblems(), ...this.#unfitProblems()];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#replica.unfitHosts.onChange = () => undefined;
    this.#replica.quorumAdvice = () => null;
    await Promise.all([this.#epochs[Symbol.asyncDispose](), this.#worker.close()]);
  }

  get #epoch(): Epoch {
    const { credentials, state } = this.#replica;
    return epochOf(this.#membership.epoch, credentials.caCert(state));
  }

  async #update(signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    this.#reports = this.#needsSurvey() ? await this.#survey(signal) : null;
    if (signal.aborted) return;
    this.#logNew();
    const { newer, older } = this.#epochs;
    const isOver = newer === null && older.length === 0 && replica.unfitHosts.isEmpty;
    if (!isOver) this.#worker.wake(INTERVAL_MS + extraPauseMs(replica.state));
  }

  async #survey(signal: AbortSignal): Promise<readonly Report[]> {
    const replica = this.#replica;
    const { newer, older } = this.#epochs;
    const unfit = replica.unfitHosts.all.map(({ member }) => member);
    const involved = [...(newer === null ? [] : [newer.member]), ...older, ...unfit, ...this.#witnesses()];
    const contacts = contactsOf(
      replica,
      involved.map(({ replicaId }) => replicaId),
    );
    const fault =
      newer === null ? undefined : ({ kind: 'missed-recovery', epoch: this.#membership.epoch } as const);
    const surveyor = { identity: replica.identity, membership: this.#membership, epoch: this.#epoch, fault };
    return await survey(surveyor, contacts, signal);
  }

  /** A host with a quorum knows enough, unless it is a learner that has refused a host which the voters may accept. */
  #needsSurvey(): boolean {
    const replica = this.#replica;
    const { newer, older } = this.#epochs;
    const unfit = replica.unfitHosts.all;
    if (newer !== null) return true;
    if (older.length + unfit.length === 0) return false;
    const mayBeWrong = !replica.isVoter() && unfit.some(({ fault }) => fault === null);
    return mayBeWrong || standingOf(replica, [])?.hasQuorum !== true;
  }

  /** Null while the first survey is under way. */
  #stepFor({ nodeId: id, name }: Member, epoch: Epoch): Step | null {
    const replica = this.#replica;
    const { unfitHosts } = replica;
    const standing = standingOf(replica, unfitHosts.ids);
    if (standing === null || (this.#reports === null && this.#needsSurvey())) return null;
    const own: Report = { ...standing, id: replica.identity.nodeId, epoch: this.#epoch, sender: 'member' };
    // A response may be older than the news that its sender has stopped.
    const stopped = unfitHosts.all.flatMap(({ member, fault }) => (fault === null ? [] : member.nodeId));
    const current = (this.#reports ?? []).filter((report) => !stopped.some((one) => one === report.id));
    // The others respond about this host, whose being a clone or removed says nothing of another.
    const applies = ({ sender }: Report): boolean =>
      sender === 'unknown' || (id === own.id && sender === 'running');
    const others = current.map(
      (report): Report => (applies(report) ? report : { ...report, sender: 'member' }),
    );
    return wayBack({
      kind: 'outside',
      host: { id, name, epoch },
      self: null,
      voters: votersNamed(replica),
      witnesses: this.#witnesses().map(({ nodeId, name, behindNat }) => ({ id: nodeId, name, behindNat })),
      unfit: unfitHosts.ids,
      reports: [own, ...others],
    });
  }

  #witnesses(): readonly Member[] {
    const { unfitHosts, state } = this.#replica;
    return unfitHosts.all.flatMap(({ fault }) => (fault?.witness && state?.members.get(fault.witness)) ?? []);
  }

  #newerEpochProblems(): readonly Problem[] {
    const { newer } = this.#epochs;
    const own = memberByReplica(this.#replica.state, this.#replica.id);
    if (newer === null || own === undefined) return [];
    const { name } = newer.member;
    const found = this.#stepFor(own, this.#epoch);
    if (found === null) return [];
    // The newer epoch stays the way back while its hosts do not respond.
    const isReached = this.#reports?.some(({ epoch }) => compareEpochs(epoch, this.#epoch) > 0) === true;
    const step: Step = isReached ? found : { kind: 'join', host: own.name, voter: name };
    return [problem('newer-epoch', { name, theirs: newer.number, ours: this.#membership.epoch, step })];
  }

  #olderEpochProblems(): readonly Problem[] {
    return this.#epochs.older.flatMap((member) => {
      const step = this.#stepFor(member, EARLIER);
      if (step === null) return [];
      return problem('peer-in-older-epoch', {
        name: member.name,
        step,
        affected: this.#affected(member, step),
      });
    });
  }

  #unfitProblems(): readonly Problem[] {
    const replica = this.#replica;
    return replica.unfitHosts.all.flatMap((host) => {
      const { member, fault } = host;
      const step = this.#stepForUnfit(host);
      const isDamaged = fault?.kind === 'damaged';
      // A damaged host rejoins by itself.
      if (step === null || (isDamaged && (step.kind === 'rejoin' || step.kind === 'wait'))) return [];
      const isVoter = replica.isVoter(member.replicaId);
      const facts = { name: member.name, isVoter, step, affected: this.#affected(member, step) };
      return problem(isDamaged ? 'peer-database-damaged' : 'peer-rolled-back', facts);
    });
  }

  #stepForUnfit({ member, fault }: UnfitHost): Step | null {
    const replica = this.#replica;
    const own = memberByReplica(replica.state, replica.id);
    // The host keeps running, because it does not obey this learner. Then this one has to give way.
    const isRunning = fault === null && this.#reports?.some(({ id }) => id === member.nodeId) === true;
    if (isRunning && own !== undefined && !replica.isVoter()) return this.#stepFor(own, this.#epoch);
    const number = fault?.epoch ?? this.#membership.epoch;
    const counts = number < this.#membership.epoch || replica.trust.counts('newer-epoch', member.replicaId);
    const isOther = number !== this.#membership.epoch && counts;
    return this.#stepFor(member, isOther ? { number, cas: [] } : this.#epoch);
  }

  /** The hosts whose absence a problem explains. Without a quorum, its advice is about all missing voters. */
  #affected({ name }: Member, { kind }: Step): readonly string[] {
    const missing = kind === 'recover' || kind === 'start' ? this.#replica.missingVoters() : [];
    return [...new Set([name, ...missing.map((voter) => voter.name)])];
  }

  #quorumAdvice(): string | null {
    const steps = this.#replica.unfitHosts.all.map((host) => this.#stepForUnfit(host));
    const step = steps.find((one) => one?.kind === 'recover' || one?.kind === 'start');
    return step == null ? null : stepText(step);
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
