/** Asks the contacts of a `join` whether the cluster was recovered without this host. */
import type { X509Certificate } from 'node:crypto';
import type { Endpoint } from '../../../raft/index.ts';
import { certificateDigest } from '../admission/token.ts';
import type { Membership } from '../cluster-file.ts';
import { probe } from '../rpc/probe.ts';
import { compareEpochs, epochOf, mayJoin } from './epoch-order.ts';

/**
 * True if one of `contacts` claims a later epoch of this host's cluster. That epoch has a new CA, so the claim is
 * verified only if `caDigest`, the CA digest from a join token, is given.
 */
export async function isLaterEpochAt(
  contacts: readonly Endpoint[],
  membership: Membership,
  signal: AbortSignal,
  caDigest?: string,
): Promise<boolean> {
  const own = epochOf(membership.epoch, membership.caCert);
  const claims = contacts.map(async (contact) => {
    let cas: readonly X509Certificate[] = [];
    const verify = (_: X509Certificate, issuers: readonly X509Certificate[]): boolean => {
      cas = issuers;
      return caDigest === undefined || cas.some(({ raw }) => certificateDigest(raw) === caDigest);
    };

    const response = await probe(contact, verify, signal);
    if (response?.state !== 'member' || response.clusterId !== membership.clusterId) return false;

    const other = { number: response.epoch, cas };
    return caDigest === undefined ? compareEpochs(other, own) > 0 : mayJoin(own, other);
  });
  return (await Promise.all(claims)).includes(true);
}
