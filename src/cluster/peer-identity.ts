/**
 * Decides whether the holder of a certificate's key is the replica that it claims to be. The member record decides if
 * there is one; the dates in a certificate never do. Pure.
 */
import { type KeyObject, X509Certificate } from 'node:crypto';
import type { ReplicaId } from '../../raft/index.ts';
import { issuersOf } from '../../raft/index.ts';
import { nodeIdOf } from '../state/member.ts';
import { type ClusterState, isRetired, memberByReplica } from '../state/state.ts';
import { certificateNames } from './certificate-authority.ts';
import type { Membership } from './cluster-file.ts';

export interface IdentityClaim extends Pick<Membership, 'clusterId' | 'epoch' | 'known'> {
  readonly certificate: X509Certificate;
  readonly claimed: ReplicaId;
  /** The public key of this host; base64. */
  readonly ownKey: string;
  /** The replicated state; null until the log has arrived. */
  readonly state: ClusterState | null;
  /** The CA in force, as far as this host knows; PEM. Earlier ones are not trusted any more. */
  readonly caCert: string;
}

export function isReplica(claim: IdentityClaim): boolean {
  const { certificate, claimed, ownKey, state, known } = claim;
  const key = keyOf(certificate);
  // After a return with a new replica id, an old part of the log leads this host to itself under the old id.
  if (key === ownKey) return false;
  if (state === null) {
    const voter = known.find(({ replicaId }) => replicaId === claimed);
    return voter === undefined ? isCertified(claim) : nodeIdOf(key) === voter.nodeId;
  }
  const member = memberByReplica(state, claimed);
  if (member !== undefined) return member.publicKey === key;
  return !isRetired(state, claimed) && isCertified(claim);
}

/**
 * True if the CA has certified the claimed replica id. For a member whose record has not arrived here yet. The leader
 * signed its names when it was admitted, perhaps with a newer CA than this host knows; the CA that this host knows has
 * signed that one.
 */
function isCertified({ certificate, claimed, clusterId, epoch, caCert }: IdentityClaim): boolean {
  const names = certificateNames(certificate);
  if (names?.clusterId !== clusterId || names.epoch !== epoch || names.replicaId !== claimed) return false;
  const ca: KeyObject = new X509Certificate(caCert).publicKey;
  return [certificate, ...issuersOf(certificate)].some((one) => one.verify(ca));
}

/** True if these certificates belong to a member of this host's cluster, whichever CA the cluster has by now. */
export function isOfCluster(
  { known, caCert }: Pick<Membership, 'known' | 'caCert'>,
  leaf: X509Certificate,
  issuers: readonly X509Certificate[],
): boolean {
  const nodeId = nodeIdOf(keyOf(leaf));
  const ca = new X509Certificate(caCert);
  return (
    known.some((voter) => voter.nodeId === nodeId) || issuers.some((issuer) => issuer.raw.equals(ca.raw))
  );
}

/**
 * Cache for `keyOf`: each change of the cluster checks all sessions again, and exporting the key is the slowest part.
 */
const keys = new WeakMap<X509Certificate, string>();

/** The public key of a certificate; SPKI DER in base64. */
export function keyOf(certificate: X509Certificate): string {
  const known = keys.get(certificate);
  if (known !== undefined) return known;
  const key = certificate.publicKey.export({ format: 'der', type: 'spki' }).toString('base64');
  keys.set(certificate, key);
  return key;
}
