/**
 * Renews the certificate of this host well before it expires, when the CA was replaced, and when it is dated in
 * the future. The leader signs the new certificate for the key in the member record. It is stored first, and then
 * presented on new connections. Open sessions continue, and a late renewal disconnects no host.
 */
import { randomInt, X509Certificate } from 'node:crypto';
import type { RaftStatus } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { renewalMs, validFromMs } from '../certificates/certificate-authority.ts';
import { keyOf, type ShownCertificates } from '../certificates/credentials.ts';
import { changeMembership } from '../cluster-file.ts';
import type { Replica } from '../replica/replica.ts';
import { memberByReplica } from '../state/state.ts';

const INTERVAL_MS = 1_000;
/** The time allowed per member when renewals are spread out after the CA was replaced. */
const TURN_MS = 5;
/**
 * The minimum pause before the next renewal by age. Without it, a leader whose clock is behind would cause a loop: the
 * certificates that it signs are due for renewal at once.
 */
const RENEWAL_MS_MIN = 60 * 60 * 1_000;
/**
 * The pause between requests while the leader issues certificates dated in the future. It grows with the number of hosts.
 */
const POSTDATED_PAUSE_MS = 10_000;
const POSTDATED_PAUSE_MS_PER_MEMBER = 100;

interface CertifiedReplica
  extends Pick<Replica, 'id' | 'state' | 'credentials' | 'ask' | 'show' | 'onChange'> {
  readonly raft: Pick<RaftStatus, 'leader' | 'configuration'>;
}

/** Starts the worker that renews this host's certificate. Runs until it is closed. */
export function startCertificateRenewal(replica: CertifiedReplica, dataDir: string, log: Log): Worker {
  const { credentials } = replica;
  /** The wall clock time at which the certificate is due for renewal by its age. */
  let renewAtMs = renewalMs(credentials.shown.nodeCert);
  let renewedAtMs = Number.NEGATIVE_INFINITY;
  let startsAtMs = validFromMs(credentials.shown.nodeCert);
  /** The monotonic time from which a certificate that is dated in the future may be renewed. */
  let redateAtMs = 0;
  /** The current CA, and the monotonic time from which this host may ask for a certificate signed by it. */
  let turn = { caCert: '', atMs: 0 };

  /**
   * Whether the certificate is old enough to be renewed, and the pause after the last renewal is over. A wall
   * clock that was rolled back since also ends the pause.
   */
  function isDueByAge(): boolean {
    return Date.now() >= renewAtMs && Math.abs(Date.now() - renewedAtMs) >= RENEWAL_MS_MIN;
  }

  function isDue(): boolean {
    const caCert = credentials.caCert(replica.state);
    if (caCert !== turn.caCert) turn = { caCert, atMs: performance.now() + jitterMs(replica) };
    const isOfOldCa = credentials.shown.caCert !== caCert;
    if (Date.now() < startsAtMs && performance.now() >= redateAtMs) return true;
    return (isOfOldCa && performance.now() >= turn.atMs) || isDueByAge();
  }

  async function renewIfDue(signal: AbortSignal): Promise<void> {
    if (!isDue()) return;
    const certificates = await requestCertificate(replica, signal);
    if (certificates === null || !isValid(replica, certificates) || signal.aborted) return;
    const { nodeCert, caCert } = certificates;
    const isPostdated = Date.now() < Math.min(startsAtMs, validFromMs(nodeCert));
    if (isPostdated && caCert === credentials.shown.caCert) {
      // Do not store the new certificate: like the current one, it is dated in the future. Try again after a pause.
      const members = replica.state?.members.size ?? 0;
      redateAtMs = performance.now() + POSTDATED_PAUSE_MS + members * POSTDATED_PAUSE_MS_PER_MEMBER;
      return;
    }
    await changeMembership(dataDir, (membership) => ({ ...membership, nodeCert, caCert }));
    replica.show({ nodeCert, caCert });
    renewAtMs = renewalMs(nodeCert);
    renewedAtMs = Date.now();
    startsAtMs = validFromMs(nodeCert);
    const until = new X509Certificate(nodeCert).validTo;
    log.info('certificate-renewed', 'Renewed the certificate of this host.', { until });
  }

  const worker = new Worker({
    intervalMs: INTERVAL_MS,
    run: renewIfDue,
    onError: reportTo(log, 'certificate-failed', 'Cannot renew the certificate of this host.'),
  });
  replica.onChange(() => worker.wake());
  return worker;
}

/**
 * A random delay before a renewal, which spreads the leader's load. Voters get no delay, because joining hosts contact
 * them and check their certificates.
 */
function jitterMs({ id, raft, state }: CertifiedReplica): number {
  const members = raft.configuration.voters.includes(id) ? 0 : (state?.members.size ?? 0);
  return randomInt(members * TURN_MS + 1);
}

/** Gets a new certificate from the leader; null while no host can sign one. */
async function requestCertificate(
  replica: CertifiedReplica,
  signal: AbortSignal,
): Promise<ShownCertificates | null> {
  const { credentials, id, raft, state } = replica;
  if (raft.leader === null || state === null) return null;
  if (raft.leader === id) {
    const self = memberByReplica(state, id);
    return self === undefined ? null : credentials.certify(self, state);
  }
  const answer = await replica.ask(raft.leader, { method: 'certificate' }, deadline(INTERVAL_MS, signal));
  return answer?.kind === 'certificate' ? answer : null;
}

/**
 * True if the certificate is for the key of this host, and signed by the CA that this host knows as the current one.
 */
function isValid({ credentials, state }: CertifiedReplica, { nodeCert, caCert }: ShownCertificates): boolean {
  if (caCert !== credentials.caCert(state)) return false;
  const certificate = new X509Certificate(nodeCert);
  const isSigned = certificate.verify(new X509Certificate(caCert).publicKey);
  return isSigned && keyOf(certificate) === keyOf(new X509Certificate(credentials.shown.nodeCert));
}
