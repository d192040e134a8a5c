/**
 * The certificates that this host presents, the CA keys that it signs with, and the checks of other hosts'
 * certificates. The current CA is taken from the log or, until the log has arrived, from the answer to this host's
 * join. For a moment after the CA was replaced this host still presents its old certificate. That does no harm, because
 * members recognise each other by the keys in their records.
 */
import { X509Certificate } from 'node:crypto';
import { issuersOf, type ReplicaId, type TlsIdentity } from '../../../raft/index.ts';
import type { Membership } from '../cluster-file.ts';
import { type Member, nodeIdOf } from '../state/members/member.ts';
import { type ClusterState, isRetired, memberByReplica } from '../state/state.ts';
import { type CaChain, reachesBackTo } from './ca-chain.ts';
import {
  type Authority,
  certificateNames,
  certificatesOf,
  isKeyOf,
  issue,
  renewalMs,
} from './certificate-authority.ts';
import { type Identity, tlsIdentity } from './identity.ts';

/** The certificate of this host and that of the CA that signed it, as in cluster.json; PEM. */
export type ShownCertificates = Pick<Membership, 'nodeCert' | 'caCert'>;

interface CurrentCa {
  readonly caCert: string;
  readonly authority: Authority | null;
  readonly renewalMs: number;
}

export class Credentials {
  shown: ShownCertificates;
  /** Whether a voter vouches for this key of a host that has no member record here; see ca-proofs.ts. */
  isVouchedFor: (replicaId: ReplicaId, publicKey: string) => boolean = () => false;
  /** Called with the CAs of a host that has no record here, and whose certificate cannot be verified. */
  onUnverified: (cas: CaChain) => void = () => undefined;
  readonly #identity: Identity;
  readonly #membership: Membership;
  /** The CA private keys that this host has: the current CA's and, during a replacement, the previous or next CA's. */
  #caKeys: readonly string[];
  /** Cache of the values derived from the CA certificate and the keys. */
  #ca: CurrentCa | null = null;

  constructor(identity: Identity, membership: Membership, caKey: string | null) {
    this.#identity = identity;
    this.#membership = membership;
    this.shown = membership;
    this.#caKeys = caKey === null ? [] : [caKey];
  }

  get tls(): TlsIdentity {
    return tlsIdentity(this.#identity, this.shown);
  }

  get caKeys(): readonly string[] {
    return this.#caKeys;
  }

  set caKeys(keys: readonly string[]) {
    this.#caKeys = keys;
    this.#ca = null;
  }

  /** The certificates of the current CA. */
  caCert(state: ClusterState | null): string {
    return state?.ca.certificates ?? this.shown.caCert;
  }

  /** The current CA with its key; null if this host does not have the key. */
  authority(state: ClusterState | null): Authority | null {
    return this.#caOf(state).authority;
  }

  /** Wall clock time at which the current CA is due for replacement. */
  caRenewalMs(state: ClusterState | null): number {
    return this.#caOf(state).renewalMs;
  }

  /** Signs a certificate for the key in a member's record; null if this host does not have the CA key. */
  certify({ nodeId, replicaId, publicKey }: Member, state: ClusterState | null): ShownCertificates | null {
    const authority = this.authority(state);
    if (authority === null) return null;
    const { clusterId, epoch } = this.#membership;
    const nodeCert = issue({ ...authority, publicKey, names: { clusterId, epoch, nodeId, replicaId } });
    return { nodeCert, caCert: authority.caCert };
  }

  /**
   * True if the holder of this certificate's key is the replica that it claims to be. The member record decides if
   * there is one. The dates in a certificate are never checked.
   */
  isReplica(certificate: X509Certificate, claimed: ReplicaId, state: ClusterState | null): boolean {
    const key = keyOf(certificate);
    // Reject this host's own key: after a rejoin, old log entries make this host connect to its former replica id,
    // which is itself.
    if (key === this.#identity.publicKey.toString('base64')) return false;

    const member = memberByReplica(state, claimed);
    if (member !== undefined) return member.publicKey === key;
    if (state !== null && isRetired(state, claimed)) return false;

    // Voters from cluster.json are recognised by key: while a new host replays the log, its CA may be too old to verify
    // them.
    const voter = this.#membership.known.find(({ replicaId }) => replicaId === claimed);
    if (voter !== undefined) return nodeIdOf(key) === voter.nodeId;
    return this.#isCertified(certificate, claimed, state);
  }

  /**
   * The replica id that a certificate names, whether or not its holder still has that id. Null unless the certificate
   * is of this cluster and epoch, and either has a member's key or is signed by the newest CA that can be verified: the
   * CA known here, or a successor from the chain `caCert`.
   */
  admittedAs(certificate: X509Certificate, caCert: string, state: ClusterState | null): ReplicaId | null {
    const { clusterId, epoch } = this.#membership;
    const names = certificateNames(certificate);
    if (names?.clusterId !== clusterId || names.epoch !== epoch) return null;
    if (state?.members.has(nodeIdOf(keyOf(certificate)))) return names.replicaId;
    let trusted = new X509Certificate(this.caCert(state)).publicKey;
    for (const pem of certificatesOf(caCert).toReversed()) {
      const successor = new X509Certificate(pem);
      if (successor.ca && successor.verify(trusted)) trusted = successor.publicKey;
    }
    return certificate.verify(trusted) ? names.replicaId : null;
  }

  /**
   * True if the certificate names the claimed replica id and is signed by the cluster's CA. This identifies a member
   * whose record has not arrived here yet. A newer CA is accepted if the CA known here has signed it; earlier CAs are
   * not.
   */
  #isCertified(certificate: X509Certificate, claimed: ReplicaId, state: ClusterState | null): boolean {
    const { clusterId, epoch } = this.#membership;
    const names = certificateNames(certificate);
    if (names?.clusterId !== clusterId || names.epoch !== epoch || names.replicaId !== claimed) return false;
    if (this.isVouchedFor(claimed, keyOf(certificate))) return true;

    const ca = new X509Certificate(this.caCert(state)).publicKey;
    const issuers = issuersOf(certificate);
    if ([certificate, ...issuers].some((one) => one.verify(ca))) return true;
    this.onUnverified(issuers);
    return false;
  }

  #caOf(state: ClusterState | null): CurrentCa {
    const caCert = this.caCert(state);
    if (this.#ca?.caCert === caCert) return this.#ca;
    const caKey = this.#caKeys.find((key) => isKeyOf(key, caCert));
    const authority = caKey === undefined ? null : { caCert, caKey };
    this.#ca = { caCert, authority, renewalMs: renewalMs(caCert) };
    return this.#ca;
  }
}

/** True if these certificates belong to a member of this host's cluster, even if the CA has been replaced since. */
export function isOfCluster(
  { known, caCert }: Pick<Membership, 'known' | 'caCert'>,
  leaf: X509Certificate,
  issuers: readonly X509Certificate[],
): boolean {
  const nodeId = nodeIdOf(keyOf(leaf));
  const ca = new X509Certificate(caCert);
  return known.some((voter) => voter.nodeId === nodeId) || reachesBackTo(ca, issuers);
}

/**
 * Cache for `keyOf`: each change of the cluster re-authenticates all sessions, and exporting a certificate's key is the
 * slowest part of that.
 */
const keys = new WeakMap<X509Certificate, string>();

/** The public key of a certificate; SPKI DER in base64. */
export function keyOf(certificate: X509Certificate): string {
  return keys.getOrInsertComputed(certificate, ({ publicKey }) =>
    publicKey.export({ format: 'der', type: 'spki' }).toString('base64'),
  );
}
