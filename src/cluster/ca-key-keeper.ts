/**
 * Keeps the CA key where it belongs: a voter gets it from the other voters, a host that does not vote deletes it, and
 * the leader replaces a CA whose key is known to a host that has lost its vote (src/state/ca.ts).
 *
 * A new CA is in force once its entry is committed. Until then only the leader that made it has the key, in memory;
 * right after, it is on that leader's disk and with the other voters. If it is lost in between, the next leader makes
 * another CA, signed with the key of the one before. A leader without a key admits nobody, and joiners ask again.
 */
import type { RaftStatus, ReplicaId } from '../../raft/index.ts';
import { deadline, untilAborted } from '../deadline.ts';
import { EXIT, TsflannelError } from '../errors.ts';
import { type Log, reportTo } from '../observe/log.ts';
import { caDuty } from '../state/ca.ts';
import { Worker } from '../worker.ts';
import { type Authority, certificatesOf, isKeyOf, succeedCa } from './certificate-authority.ts';
import { saveCaKey } from './cluster-file.ts';
import type { Leadership } from './leader.ts';
import type { Replica } from './replica.ts';

const INTERVAL_MS = 1_000;

export interface KeyHoldingReplica
  extends Pick<Replica, 'id' | 'state' | 'credentials' | 'ask' | 'readBarrier' | 'onChange'> {
  readonly leadership: Pick<Leadership, 'propose'>;
  readonly raft: Pick<RaftStatus, 'role' | 'configuration'>;
}

/** Starts the worker that fetches, deletes or replaces the CA key. Runs until it is closed. */
export function keepCaKey(
  replica: KeyHoldingReplica,
  dataDir: string,
  epoch: number,
  log: Log,
  now: () => number = Date.now,
): Worker {
  const keeper = new CaKeyKeeper(replica, dataDir, epoch, log, now);
  const report = reportTo(log, 'ca-key-failed', 'The CA or its key cannot be replaced.');
  const worker = new Worker({
    intervalMs: INTERVAL_MS,
    run: (signal) => keeper.settle(signal),
    onError: (error) => (isWithoutQuorum(error) ? undefined : report(error)),
  });
  let seen: readonly unknown[] = [];
  replica.onChange(() => {
    // Most entries of the log do not concern the CA.
    const { state, raft } = replica;
    const concern = [state?.ca, raft.configuration, raft.role];
    if (concern.some((value, index) => value !== seen[index])) worker.wake();
    seen = concern;
  });
  return worker;
}

class CaKeyKeeper {
  readonly #replica: KeyHoldingReplica;
  readonly #dataDir: string;
  readonly #epoch: number;
  readonly #log: Log;
  readonly #now: () => number;
  /** The content of `ca.key`. */
  #stored: string | null;

  constructor(replica: KeyHoldingReplica, dataDir: string, epoch: number, log: Log, now: () => number) {
    this.#replica = replica;
    this.#dataDir = dataDir;
    this.#epoch = epoch;
    this.#log = log;
    this.#now = now;
    this.#stored = replica.credentials.caKeys[0] ?? null;
  }

  /** Does what is due now for the CA and its key. */
  async settle(signal: AbortSignal): Promise<void> {
    const { credentials, id } = this.#replica;
    const voting = this.#voting();
    // Without a configuration this replica does not know yet whether it votes.
    if (voting.length === 0) return;
    if (!voting.includes(id)) {
      if (credentials.caKeys.length > 0) await this.#delete();
      return;
    }
    const isLost = this.#authority() === null && (await this.#obtain(signal)) === 'lost';
    if (this.#duty(isLost) !== 'keep') await this.#lead(isLost, signal);
    if (!signal.aborted) await this.#store();
  }

  #voting(): readonly ReplicaId[] {
    const { voters, outgoing } = this.#replica.raft.configuration;
    return [...new Set([...voters, ...outgoing])];
  }

  #authority(): Authority | null {
    return this.#replica.credentials.authority(this.#replica.state);
  }

  async #delete(): Promise<void> {
    await saveCaKey(this.#dataDir, this.#epoch, null);
    this.#stored = null;
    this.#replica.credentials.caKeys = [];
    this.#log.info('ca-key-deleted', 'This host does not vote any more and has deleted the CA key.');
  }

  /** Writes the key of the CA in force in place of any other. */
  async #store(): Promise<void> {
    const { credentials } = this.#replica;
    const authority = this.#authority();
    if (authority === null || authority.caKey === this.#stored) return;
    await saveCaKey(this.#dataDir, this.#epoch, authority.caKey);
    this.#stored = authority.caKey;
    credentials.caKeys = [authority.caKey];
    this.#log.info('ca-key-received', 'This host votes and keeps the CA key.');
  }

  /**
   * Asks the other voters for the key. It is `lost` if none of them has it, and also if none that answers has it while
   * this host holds the key of an earlier CA: nobody could join while it waits for the voter that made the newest one.
   */
  async #obtain(signal: AbortSignal): Promise<'here' | 'elsewhere' | 'lost'> {
    const { credentials, id, state } = this.#replica;
    const caCert = credentials.caCert(state);
    const attempt = deadline(INTERVAL_MS, signal);
    const others = this.#voting().filter((voter) => voter !== id);
    const answers = await Promise.all(
      others.map((voter) => this.#replica.ask(voter, { method: 'ca-key' }, attempt)),
    );
    for (const answer of answers) {
      if (answer?.kind !== 'ca-key' || !isKeyOf(answer.caKey, caCert)) continue;
      credentials.caKeys = [...credentials.caKeys, answer.caKey];
      return 'here';
    }
    const isNowhere = answers.every((answer) => answer?.kind === 'uncertain');
    return isNowhere || holdsAny(credentials.caKeys, caCert) ? 'lost' : 'elsewhere';
  }

  #duty(isLost: boolean): ReturnType<typeof caDuty> {
    const { credentials, raft, state } = this.#replica;
    if (raft.role !== 'leader' || state === null) return 'keep';
    const duty = caDuty(state.ca, raft.configuration);
    if (this.#authority() === null) return isLost ? 'replace' : duty === 'share' ? duty : 'keep';
    return duty === 'keep' && this.#now() >= credentials.caRenewalMs(state) ? 'replace' : duty;
  }

  async #lead(isLost: boolean, signal: AbortSignal): Promise<void> {
    // An earlier leader may have replaced the CA already: its entry has to be applied here first.
    await this.#replica.readBarrier(deadline(INTERVAL_MS, signal));
    const { credentials, state } = this.#replica;
    const duty = this.#duty(isLost);
    if (duty === 'keep') return;
    let certificates = credentials.caCert(state);
    if (duty === 'replace') {
      const made = succeedCa(certificates, credentials.caKeys, this.#now());
      credentials.caKeys = [...credentials.caKeys.slice(0, 1), made.caKey];
      certificates = made.caCert;
    }
    const proposal = { kind: 'set-ca', certificates, holders: this.#voting() } as const;
    const answer = await untilAborted(this.#replica.leadership.propose(proposal), signal);
    if (answer?.kind === 'applied' && duty === 'replace')
      this.#log.info('ca-replaced', 'The cluster has another CA; all members get new certificates.');
  }
}

/** True if the error means that there is no quorum. Normal while hosts are away; the next run tries again. */
function isWithoutQuorum(error: unknown): boolean {
  return error instanceof TsflannelError && error.refusal.exitCode === EXIT.noQuorum;
}

function holdsAny(caKeys: readonly string[], caCert: string): boolean {
  return certificatesOf(caCert).some((one) => caKeys.some((key) => isKeyOf(key, one)));
}
