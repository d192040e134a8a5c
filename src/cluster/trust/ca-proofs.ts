/**
 * Tracks the hosts that have proved that they hold the CA key, which only voters get. That is how a host
 * learns of a promotion that it has missed. A demoted voter may keep its key, so a proof expires when the
 * Raft configuration or the CA changes.
 *
 * After many CA replacements, a leader's chain no longer reaches back to the CA that an absent host knows. A
 * voter in that host's own log then vouches for the leader that it follows. Such a voter could lead the host
 * itself, so this gives it no new power. A host for which it vouches cannot vouch for another.
 */
import { X509Certificate } from 'node:crypto';
import type { Configuration, Endpoint, ReplicaId } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { type CaChain, chainOf, hasOutrun, haveCommonCa, successorsOf } from '../certificates/ca-chain.ts';
import { certificateNames } from '../certificates/certificate-authority.ts';
import { type Credentials, keyOf } from '../certificates/credentials.ts';
import { hasCaKeyAt } from '../rpc/probe.ts';
import type { ClusterState } from '../state/state.ts';

const PROBE_MS = 2_000;

export interface ProvingReplica {
  readonly raft: { readonly configuration: Configuration; readonly leader: ReplicaId | null };
  readonly state: ClusterState | null;
  readonly credentials: Pick<Credentials, 'isReplica' | 'caCert' | 'isVouchedFor' | 'onUnverified'>;
  /** The time since this replica last followed a leader. */
  staleMs(): number;
}

/** A member that has proved its own key, and has named the leader that it follows. */
export interface Voucher {
  readonly id: ReplicaId;
  /** The CAs that this member presents. */
  readonly cas: CaChain;
}

/** The Raft configuration and the CA at the time of a proof. The proof expires when either changes. */
interface Basis {
  readonly configuration: Configuration;
  readonly caCert: string;
}

interface VouchedKey {
  readonly replicaId: ReplicaId;
  readonly publicKey: string;
  readonly basis: Basis;
}

export class CaProofs {
  readonly #replica: ProvingReplica;
  #proven: readonly ReplicaId[] = [];
  #basis: Basis | null = null;
  #vouched: VouchedKey | null = null;
  /**
   * When this host, without a leader, first met a host whose CA was too many replacements ahead to be
   * verified.
   */
  #outrunAtMs = Number.NEGATIVE_INFINITY;

  constructor(replica: ProvingReplica) {
    this.#replica = replica;
    replica.credentials.onUnverified = (cas) => this.#noteIfOutrun(cas);
    replica.credentials.isVouchedFor = (replicaId, publicKey) => this.#isVouchedFor(replicaId, publicKey);
  }

  get proven(): readonly ReplicaId[] {
    return this.#basis !== null && this.#isCurrent(this.#basis) ? this.#proven : [];
  }

  /**
   * For how long this host has known of a CA that is too many replacements ahead to be verified; null if it has met
   * none since it lost its leader. Any host can present such a CA, so this value must never grant trust.
   */
  get outrunForMs(): number | null {
    const staleMs = this.#replica.staleMs();
    const ageMs = performance.now() - this.#outrunAtMs;
    return staleMs > 0 && ageMs <= staleMs ? ageMs : null;
  }

  /** True if the peer, at this endpoint, has the key of the CA that this host knows, or of a successor. */
  async request(peer: ReplicaId, endpoint: Endpoint, signal: AbortSignal): Promise<boolean> {
    const { credentials, state } = this.#replica;
    const basis = this.#currentBasis();
    const known = new X509Certificate(basis.caCert);
    const trustedCas = (leaf: X509Certificate, issuers: CaChain): CaChain => {
      if (!credentials.isReplica(leaf, peer, state)) return [];
      this.#noteIfOutrun(issuers);
      return [known, ...successorsOf(known, issuers)];
    };

    if (!(await hasCaKeyAt(endpoint, trustedCas, deadline(PROBE_MS, signal)))) return false;
    this.#add(peer, basis);
    return true;
  }

  /**
   * Challenges the host at `endpoint`, which the voucher has named as its leader. Resolves with that host's
   * replica id if it has the key of the voucher's CA, or of a successor; otherwise with null.
   */
  async requestVouched(voucher: Voucher, endpoint: Endpoint, signal: AbortSignal): Promise<ReplicaId | null> {
    const basis = this.#currentBasis();
    const [ca] = voucher.cas;
    if (ca === undefined || !basis.configuration.voters.includes(voucher.id)) return null;
    // Refuse if this host already knows the voucher's CA: the current CA needs no voucher, and a demoted
    // voter may still have the key of a replaced CA.
    if (haveCommonCa([ca], chainOf(basis.caCert))) return null;

    let leaf: X509Certificate | undefined;
    const trustedCas = (presented: X509Certificate, issuers: CaChain): CaChain => {
      leaf = presented;
      return [ca, ...successorsOf(ca, issuers)];
    };
    const hasKey = await hasCaKeyAt(endpoint, trustedCas, deadline(PROBE_MS, signal));
    const replicaId = leaf && certificateNames(leaf)?.replicaId;
    if (!hasKey || leaf === undefined || replicaId === undefined) return null;

    // `isReplica` still checks the member records, so the host cannot take another member's id or a retired
    // id.
    const { credentials, state } = this.#replica;
    this.#vouched = { replicaId, publicKey: keyOf(leaf), basis };
    if (!credentials.isReplica(leaf, replicaId, state)) return null;
    this.#add(replicaId, basis);
    return replicaId;
  }

  /**
   * Whether a voter has vouched for this key of a replica. Vouching expires when the configuration or the CA changes,
   * unless the replica is this host's leader: the entries that the leader sends may change both before the leader's
   * own member record arrives.
   */
  #isVouchedFor(replicaId: ReplicaId, publicKey: string): boolean {
    const vouched = this.#vouched;
    if (vouched?.replicaId !== replicaId || vouched.publicKey !== publicKey) return false;
    return this.#isCurrent(vouched.basis) || this.#replica.raft.leader === replicaId;
  }

  #isCurrent({ configuration, caCert }: Basis): boolean {
    const current = this.#currentBasis();
    return configuration === current.configuration && caCert === current.caCert;
  }

  #currentBasis(): Basis {
    const { raft, credentials, state } = this.#replica;
    return { configuration: raft.configuration, caCert: credentials.caCert(state) };
  }

  #add(peer: ReplicaId, basis: Basis): void {
    this.#proven = [...new Set([...this.proven, peer])];
    this.#basis = basis;
  }

  #noteIfOutrun(cas: CaChain): void {
    if (this.#replica.staleMs() === 0 || this.outrunForMs !== null) return;
    if (hasOutrun(cas, chainOf(this.#currentBasis().caCert))) this.#outrunAtMs = performance.now();
  }
}
