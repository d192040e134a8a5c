/**
 * Distributes and replaces the CA key. A voter fetches the key from the other voters, a host that stops
 * voting deletes it, and the leader replaces the CA if such a host has had its key
 * (src/cluster/state/members/ca.ts), or if the CA is getting old.
 *
 * A new CA becomes the current one when its log entry is committed. Until then only the leader that made the
 * CA has its key, in memory; right afterwards that leader stores the key and the other voters fetch it. If
 * the key is lost in between, the next leader makes another CA, signed with the key of the previous CA. A
 * leader without the key admits no host.
 */
import type { RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { deadline, untilAborted } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { type Authority, certificatesOf, isKeyOf, succeedCa } from '../certificates/certificate-authority.ts';
import { saveCaKey } from '../cluster-file.ts';
import type { Leadership } from '../leader/leader.ts';
import type { Replica } from '../replica/replica.ts';
import { type CaDuty, caDuty, holdersAfterSharing, isSharedWithAll } from '../state/members/ca.ts';

const INTERVAL_MS = 1_000;
/**
 * How long the other voters may take to apply the entry that lists this host as a holder of the CA key. The wait is
 * limited, because a voter that follows no leader would refuse to send the key forever.
 */
const LISTING_MS = 5_000;

export interface KeyHoldingReplica
  extends Pick<Replica, 'id' | 'state' | 'credentials' | 'ask' | 'readBarrier' | 'onChange'> {
  readonly leadership: Pick<Leadership, 'propose'>;
  readonly raft: Pick<RaftStatus, 'role' | 'configuration'>;
}

/** Starts the worker that fetches, deletes or replaces the CA key. Runs until it is closed. */
export function startCaRotation(
  replica: KeyHoldingReplica,
  dataDir: string,
  epoch: number,
  log: Log,
): Worker {
  const rotation = new CaRotation(replica, dataDir, epoch, log);
  const report = reportTo(log, 'ca-key-failed', 'Cannot rotate the CA or its key.');
  const worker = new Worker({
    intervalMs: INTERVAL_MS,
    run: (signal) => rotation.run(signal),
    onError: (error) => (isWithoutQuorum(error) ? undefined : report(error)),
  });
  let seen: readonly unknown[] = [];
  replica.onChange(() => {
    // Wake the worker only for a relevant change, because most log entries do not concern the CA.
    const { state, raft } = replica;
    const relevant = [state?.ca, raft.configuration, raft.role];
    if (relevant.some((value, index) => value !== seen[index])) worker.wake();
    seen = relevant;
  });
  return worker;
}

class CaRotation {
  readonly #replica: KeyHoldingReplica;
  readonly #dataDir: string;
  readonly #epoch: number;
  readonly #log: Log;
  /** The CA key that is stored in the file `ca.key`; null if there is none. */
  #stored: string | null;
  /** When this host last asked for the key without being listed as a holder. */
  #unlistedAtMs = Number.NEGATIVE_INFINITY;

  constructor(replica: KeyHoldingReplica, dataDir: string, epoch: number, log: Log) {
    this.#replica = replica;
    this.#dataDir = dataDir;
    this.#epoch = epoch;
    this.#log = log;
    this.#stored = replica.credentials.caKeys[0] ?? null;
  }

  /** Fetches, stores, deletes or replaces the CA key, as the current Raft configuration requires. */
  async run(signal: AbortSignal): Promise<void> {
    const { credentials, id } = this.#replica;
    const voting = this.#voting();
    // Until the Raft configuration has arrived, this replica does not know whether it is a voter.
    if (voting.length === 0) return;
    if (!voting.includes(id)) {
      if (credentials.caKeys.length > 0) await this.#delete();
      return;
    }
    const isLost = this.#authority() === null && (await this.#fetchKey(signal)) === 'lost';
    if (this.#duty(isLost) !== 'keep') await this.#proposeCa(isLost, signal);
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
    this.#log.info(
      'ca-key-deleted',
      'This host is no longer a voter and has deleted its copy of the CA key.',
    );
  }

  /** Writes the key of the current CA to disk if this host has it, and forgets all other CA keys. */
  async #store(): Promise<void> {
    const { credentials } = this.#replica;
    const authority = this.#authority();
    if (authority === null || authority.caKey === this.#stored) return;
    await saveCaKey(this.#dataDir, this.#epoch, authority.caKey);
    this.#stored = authority.caKey;
    credentials.caKeys = [authority.caKey];
    this.#log.info('ca-key-received', 'This host is a voter and has stored the CA key.');
  }

  /**
   * Asks the other voters for the CA key. Returns `here` if one sends it, `lost` if all say that they do not have it, and
   * otherwise `elsewhere`. The key also counts as `lost` if a voter does not answer but this host has the key of an
   * earlier CA, with which it can sign a new CA: waiting for that voter would block all joins. A new voter also accepts
   * an earlier CA's key. Without one it could create only a self-signed CA, which existing join tokens do not trust.
   */
  async #fetchKey(signal: AbortSignal): Promise<'here' | 'elsewhere' | 'lost'> {
    const { credentials, id, state } = this.#replica;
    const caCert = credentials.caCert(state);
    if (state?.ca.holders.includes(id) !== true) this.#unlistedAtMs = performance.now();

    const attempt = deadline(INTERVAL_MS, signal);
    const others = this.#voting().filter((voter) => voter !== id);
    const answers = await Promise.all(
      others.map((voter) => this.#replica.ask(voter, { method: 'ca-key', orEarlier: true }, attempt)),
    );
    const keys = answers.flatMap((answer) => (answer?.kind === 'ca-key' ? [answer.caKey] : []));
    const current = keys.find((key) => isKeyOf(key, caCert));
    if (current !== undefined) {
      credentials.caKeys = [...credentials.caKeys, current];
      return 'here';
    }
    const earlier = keys.find((key) => holdsAny([key], caCert));
    if (earlier !== undefined && !holdsAny(credentials.caKeys, caCert))
      credentials.caKeys = [earlier, ...credentials.caKeys];

    // A voter that has the key refuses to send it until it has applied the entry that lists this host as a holder.
    const isNewHolder = performance.now() - this.#unlistedAtMs < LISTING_MS;
    if (isNewHolder && answers.some((answer) => answer?.kind === 'refused')) return 'elsewhere';
    const isNowhere = answers.every((answer) => answer?.kind === 'uncertain' || answer?.kind === 'ca-key');
    return isNowhere || holdsAny(credentials.caKeys, caCert) ? 'lost' : 'elsewhere';
  }

  #duty(isLost: boolean): CaDuty {
    const { credentials, raft, state } = this.#replica;
    if (raft.role !== 'leader' || state === null) return 'keep';

    if (this.#authority() === null) {
      if (isLost) return 'replace';
      // The voters give the key only to a listed holder. A leader that was promoted just before a crash is
      // not listed yet, so it lists itself first, even if the CA is due to be replaced.
      return isSharedWithAll(state.ca, raft.configuration) ? 'keep' : 'share';
    }

    const duty = caDuty(state.ca, raft.configuration);
    return duty === 'keep' && Date.now() >= credentials.caRenewalMs(state) ? 'replace' : duty;
  }

  async #proposeCa(isLost: boolean, signal: AbortSignal): Promise<void> {
    // An earlier leader may have replaced the CA already, so first wait until its log entries are applied
    // here.
    await this.#replica.readBarrier(deadline(INTERVAL_MS, signal));
    const { credentials, state } = this.#replica;
    const duty = this.#duty(isLost);
    if (duty === 'keep' || state === null) return;

    let certificates = credentials.caCert(state);
    if (duty === 'replace') {
      const made = succeedCa(certificates, credentials.caKeys, Date.now());
      credentials.caKeys = [...credentials.caKeys.slice(0, 1), made.caKey];
      certificates = made.caCert;
    }
    const holders = duty === 'share' ? holdersAfterSharing(state.ca, this.#voting()) : this.#voting();

    const proposal = { kind: 'set-ca', certificates, holders } as const;
    const answer = await untilAborted(this.#replica.leadership.propose(proposal), signal);
    if (answer?.kind === 'applied' && duty === 'replace')
      this.#log.info('ca-replaced', 'The cluster CA was rotated; all members will get new certificates.');
  }
}

/** True if the error means that there is no quorum. Normal while hosts are away; the next run tries again. */
function isWithoutQuorum(error: unknown): boolean {
  return error instanceof TsflannelError && error.refusal.exitCode === EXIT.noQuorum;
}

function holdsAny(caKeys: readonly string[], caCert: string): boolean {
  return certificatesOf(caCert).some((one) => caKeys.some((key) => isKeyOf(key, one)));
}
