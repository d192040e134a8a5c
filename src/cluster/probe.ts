/** The client of the `probe` request. Every agent answers a probe from anybody, so no client certificate is needed. */
import type { X509Certificate } from 'node:crypto';
import { connectAnonymous, type Endpoint, TransportError } from '../../raft/index.ts';
import { isOfCluster } from './certificates/credentials.ts';
import type { Membership } from './cluster-file.ts';
import { type AnswerOf, encodeRpc, parseRpcAnswer } from './rpc.ts';

/** Asks a host which cluster it is in; null if it does not respond, or `verify` rejects its key. */
export async function probe(
  endpoint: Endpoint,
  verify: (leaf: X509Certificate, issuers: readonly X509Certificate[]) => boolean,
  signal: AbortSignal,
): Promise<AnswerOf<'probe'> | null> {
  try {
    await using session = await connectAnonymous(endpoint, { verify, signal });
    const answer = parseRpcAnswer(await session.request(encodeRpc({ method: 'probe' }), { signal }));
    return answer?.kind === 'probe' ? answer : null;
  } catch (error) {
    if (error instanceof TransportError) return null;
    throw error;
  }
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
