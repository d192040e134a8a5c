/** The client of the `probe` request. Every agent answers a probe from anybody, so no client certificate is needed. */
import type { X509Certificate } from 'node:crypto';
import {
  type AnonymousSession,
  connectAnonymous,
  type Endpoint,
  TransportError,
} from '../../../raft/index.ts';
import { isOfCluster } from '../certificates/credentials.ts';
import type { Membership } from '../cluster-file.ts';
import { provesLeadership } from './join-proofs.ts';
import { type AnswerOf, encodeRpc, parseRpcAnswer, type RequestOf } from './rpc.ts';

type Verifier = (leaf: X509Certificate, issuers: readonly X509Certificate[]) => boolean;

interface ProbeOptions extends Pick<RequestOf<'probe'>, 'replica'> {
  readonly accepts?: (answer: AnswerOf<'probe'>, session: AnonymousSession) => boolean;
  /** Called when the host has accepted the TCP connection. */
  readonly onConnect?: () => void;
}

/** Asks a host which cluster it is in; null if it does not respond, or `verify` or `accepts` rejects it. */
export async function probe(
  endpoint: Endpoint,
  verify: Verifier,
  signal: AbortSignal,
  { accepts = () => true, onConnect = () => undefined, ...fields }: ProbeOptions = {},
): Promise<AnswerOf<'probe'> | null> {
  try {
    await using session = await connectAnonymous(endpoint, { verify, signal, onConnect });
    const answer = parseRpcAnswer(
      await session.request(encodeRpc({ method: 'probe', ...fields }), { signal }),
    );
    return answer?.kind === 'probe' && accepts(answer, session) ? answer : null;
  } catch (error) {
    if (error instanceof TransportError) return null;
    throw error;
  }
}

/**
 * True if the host at `endpoint` proves that it holds the key of a trusted CA. `trustedCas` gets the host's
 * certificates, and returns the CAs to trust, or none to reject the host.
 */
export async function hasCaKeyAt(
  endpoint: Endpoint,
  trustedCas: (leaf: X509Certificate, issuers: readonly X509Certificate[]) => readonly X509Certificate[],
  signal: AbortSignal,
): Promise<boolean> {
  let cas: readonly X509Certificate[] = [];
  const verify: Verifier = (leaf, issuers) => {
    cas = trustedCas(leaf, issuers);
    return cas.length > 0;
  };
  const response = await probe(endpoint, verify, signal, {
    accepts: (answer, session) => cas.some((ca) => provesLeadership(answer, ca, session)),
  });
  return response !== null;
}

/** True if one of `contacts` is in the same cluster and epoch as this host, even if the CA has been replaced since. */
export async function isEpochAt(
  contacts: readonly Endpoint[],
  membership: Membership,
  signal: AbortSignal,
): Promise<boolean> {
  const answers = await Promise.all(
    contacts.map((contact) =>
      probe(contact, (leaf, issuers) => isOfCluster(membership, leaf, issuers), signal),
    ),
  );
  return answers.some((answer) => answer?.epoch === membership.epoch);
}

/**
 * True if the host at `rejected`, which `verify` does not accept, has missed a recovery: it claims the same cluster
 * as a verified contact, but an earlier epoch.
 */
export async function hasMissedRecovery(
  rejected: Endpoint,
  contacts: readonly Endpoint[],
  verify: Verifier,
  signal: AbortSignal,
): Promise<boolean> {
  const others = contacts.filter((contact) => contact !== rejected);
  const claim = others.length === 0 ? null : await probe(rejected, () => true, signal);
  if (claim === null) return false;
  const answers = await Promise.all(others.map((contact) => probe(contact, verify, signal)));
  return answers.some((answer) => answer?.clusterId === claim.clusterId && answer.epoch > claim.epoch);
}

/** True if a member at one of `contacts` says that this ephemeral host was removed because it was gone. */
export async function hasExpiredAt(
  contacts: readonly Endpoint[],
  membership: Membership,
  signal: AbortSignal,
): Promise<boolean> {
  const { clusterId, epoch, replicaId: replica } = membership;
  const verify: Verifier = (leaf, issuers) => isOfCluster(membership, leaf, issuers);
  const answers = await Promise.all(contacts.map((contact) => probe(contact, verify, signal, { replica })));
  return answers.some(
    (answer) => answer?.hasExpired && answer.clusterId === clusterId && answer.epoch === epoch,
  );
}
