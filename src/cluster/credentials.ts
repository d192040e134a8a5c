/**
 * The certificates that this host shows, the CA keys that it signs with, and the check of other hosts' certificates.
 * The log says which CA is in force; until it has arrived, the answer to this host's join does. For a moment after a
 * change of the CA this host still shows its old certificate. That does no harm, because members know each other by
 * their records.
 */
import type { X509Certificate } from 'node:crypto';
import type { ReplicaId, TlsIdentity } from '../../raft/index.ts';
import type { Member } from '../state/member.ts';
import type { ClusterState } from '../state/state.ts';
import { type Authority, isKeyOf, issue, renewalMs } from './certificate-authority.ts';
import type { Membership } from './cluster-file.ts';
import { type Identity, tlsIdentity } from './identity.ts';
import { isReplica } from './peer-identity.ts';

/** The certificate of this host and that of the CA that signed it, as in cluster.json; PEM. */
export type ShownCertificates = Pick<Membership, 'nodeCert' | 'caCert'>;

interface CaInForce {
  readonly caCert: string;
  readonly authority: Authority | null;
  readonly renewalMs: number;
}

export class Credentials {
  readonly #identity: Identity;
  readonly #membership: Membership;
  #shown: ShownCertificates;
  /** The key of the CA in force, and those of the CA before or after it while the CA is being replaced. */
  #caKeys: readonly string[];
  /** Cache of the values derived from the CA certificate and the keys. */
  #ca: CaInForce | null = null;

  constructor(identity: Identity, membership: Membership, caKey: string | null) {
    this.#identity = identity;
    this.#membership = membership;
    this.#shown = membership;
    this.#caKeys = caKey === null ? [] : [caKey];
  }

  get shown(): ShownCertificates {
    return this.#shown;
  }

  set shown(certificates: ShownCertificates) {
    this.#shown = certificates;
  }

  get tls(): TlsIdentity {
    return tlsIdentity(this.#identity, this.#shown);
  }

  get caKeys(): readonly string[] {
    return this.#caKeys;
  }

  set caKeys(keys: readonly string[]) {
    this.#caKeys = keys;
    this.#ca = null;
  }

  /** The certificates of the CA in force. */
  caCert(state: ClusterState | null): string {
    return state?.ca.certificates ?? this.#shown.caCert;
  }

  /** The CA in force with its key; null if this host does not have the key. */
  authority(state: ClusterState | null): Authority | null {
    return this.#caOf(state).authority;
  }

  /** Wall clock time at which the CA in force is due for replacement. */
  caRenewalMs(state: ClusterState | null): number {
    return this.#caOf(state).renewalMs;
  }

  /** Signs a certificate for the key in a member's record; null if this host does not have the CA key. */
  certify(
    { nodeId, replicaId, publicKey }: Member,
    state: ClusterState | null,
    nowMs: number = Date.now(),
  ): ShownCertificates | null {
    const authority = this.authority(state);
    if (authority === null) return null;
    const { clusterId, epoch } = this.#membership;
    const nodeCert = issue({
      ...authority,
      publicKey,
      names: { clusterId, epoch, nodeId, replicaId },
      nowMs,
    });
    return { nodeCert, caCert: authority.caCert };
  }

  /** True if the holder of this certificate's key is the replica that it claims to be. */
  isReplica(certificate: X509Certificate, claimed: ReplicaId, state: ClusterState | null): boolean {
    const { clusterId, epoch, known } = this.#membership;
    const ownKey = this.#identity.publicKey.toString('base64');
    const caCert = this.caCert(state);
    return isReplica({ certificate, claimed, ownKey, state, clusterId, epoch, known, caCert });
  }

  #caOf(state: ClusterState | null): CaInForce {
    const caCert = this.caCert(state);
    if (this.#ca?.caCert === caCert) return this.#ca;
    const caKey = this.#caKeys.find((key) => isKeyOf(key, caCert));
    const authority = caKey === undefined ? null : { caCert, caKey };
    this.#ca = { caCert, authority, renewalMs: renewalMs(caCert) };
    return this.#ca;
  }
}
