/**
 * Renews the certificate of this host: in good time before it expires, and when the cluster has another CA. The leader
 * signs it for the key on record, which the session to it has proven. It is stored first and shown to new connections
 * then; open sessions go on, and a late renewal cuts nobody off.
 */
import { randomInt, X509Certificate } from 'node:crypto';
import type { RaftStatus } from '../../raft/index.ts';
import { deadline } from '../deadline.ts';
import { type Log, reportTo } from '../observe/log.ts';
import { memberByReplica } from '../state/state.ts';
import { Worker } from '../worker.ts';
import { renewalMs } from './certificate-authority.ts';
import { changeMembership } from './cluster-file.ts';
import type { ShownCertificates } from './credentials.ts';
import { keyOf } from './peer-identity.ts';
import type { Replica } from './replica.ts';

const INTERVAL_MS = 1_000;
/** Time that the leader has for each certificate when all members need a new one. */
const TURN_MS = 5;
/**
 * Pause after a renewal, however soon it is due again: a leader whose clock is wrong signs certificates that are old.
 */
const RENEWAL_MS_MIN: number = 60 * 60 * 1_000;

export interface CertifiedReplica
  extends Pick<Replica, 'id' | 'state' | 'credentials' | 'ask' | 'show' | 'onChange'> {
  readonly raft: Pick<RaftStatus, 'leader' | 'configuration'>;
}

/** Starts the worker that renews this host's certificate. Runs until it is closed. */
export function keepCertificate(
  replica: CertifiedReplica,
  dataDir: string,
  log: Log,
  now: () => number = Date.now,
): Worker {
  const keeper = new CertificateKeeper(replica, dataDir, log, now);
  const worker = new Worker({
    intervalMs: INTERVAL_MS,
    run: (signal) => keeper.renewIfDue(signal),
    onError: reportTo(log, 'certificate-failed', 'The certificate of this host cannot be renewed.'),
  });
  replica.onChange(() => worker.wake());
  return worker;
}

class CertificateKeeper {
  readonly #replica: CertifiedReplica;
  readonly #dataDir: string;
  readonly #log: Log;
  readonly #now: () => number;
  /** Wall clock time at which the certificate is due for renewal by its age. */
  #renewalMs: number;
  /** The CA in force when it was looked at last. */
  #caCert = '';
  /** When this host may ask for a certificate of the CA in `#caCert`; monotonic. */
  #turnMs = 0;

  constructor(replica: CertifiedReplica, dataDir: string, log: Log, now: () => number) {
    this.#replica = replica;
    this.#dataDir = dataDir;
    this.#log = log;
    this.#now = now;
    this.#renewalMs = renewalMs(replica.credentials.shown.nodeCert);
  }

  async renewIfDue(signal: AbortSignal): Promise<void> {
    if (!this.#isDue()) return;
    const certificates = await this.#ask(signal);
    if (certificates === null || !this.#isOurs(certificates) || signal.aborted) return;
    const { nodeCert, caCert } = certificates;
    await changeMembership(this.#dataDir, (membership) => ({ ...membership, nodeCert, caCert }));
    this.#replica.show({ nodeCert, caCert });
    this.#renewalMs = Math.max(this.#now() + RENEWAL_MS_MIN, renewalMs(nodeCert));
    this.#log.info('certificate-renewed', 'This host has a new certificate.', {
      until: new X509Certificate(nodeCert).validTo,
    });
  }

  #isDue(): boolean {
    const { credentials, state } = this.#replica;
    const caCert = credentials.caCert(state);
    if (caCert !== this.#caCert) {
      this.#caCert = caCert;
      this.#turnMs = performance.now() + this.#patienceMs();
    }
    const isOfOldCa = credentials.shown.caCert !== caCert;
    return (isOfOldCa && performance.now() >= this.#turnMs) || this.#now() >= this.#renewalMs;
  }

  /** A random delay before renewal, which spreads the leader's load. None for voters, because joiners are sent to them. */
  #patienceMs(): number {
    const { id, raft, state } = this.#replica;
    const members = raft.configuration.voters.includes(id) ? 0 : (state?.members.size ?? 0);
    return randomInt(members * TURN_MS + 1);
  }

  /** Gets a new certificate from the leader; null while no host can sign one. */
  async #ask(signal: AbortSignal): Promise<ShownCertificates | null> {
    const { credentials, id, raft, state } = this.#replica;
    if (raft.leader === null || state === null) return null;
    if (raft.leader === id) {
      const self = memberByReplica(state, id);
      return self === undefined ? null : credentials.certify(self, state, this.#now());
    }
    const answer = await this.#replica.ask(
      raft.leader,
      { method: 'certificate' },
      deadline(INTERVAL_MS, signal),
    );
    return answer?.kind === 'certificate' ? answer : null;
  }

  /** True if the certificate is for the key of this host and signed by the CA that is in force here as well. */
  #isOurs({ nodeCert, caCert }: ShownCertificates): boolean {
    const { credentials, state } = this.#replica;
    if (caCert !== credentials.caCert(state)) return false;
    const certificate = new X509Certificate(nodeCert);
    const isSigned = certificate.verify(new X509Certificate(caCert).publicKey);
    return isSigned && keyOf(certificate) === keyOf(new X509Certificate(credentials.shown.nodeCert));
  }
}
