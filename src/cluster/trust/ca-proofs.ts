/**
 * The hosts that have proved the CA key, which only voters get. That is how a host learns of a promotion that it has missed.
 * A demoted voter may keep its key, so a proof ends with the next configuration or CA.
 */
import { X509Certificate } from 'node:crypto';
import type { Configuration, Endpoint, ReplicaId } from '../../../raft/index.ts';
import { deadline } from '../../lib/deadline.ts';
import type { Credentials } from '../certificates/credentials.ts';
import { hasCaKeyAt } from '../rpc/probe.ts';
import type { ClusterState } from '../state/state.ts';

const PROBE_MS = 2_000;

export interface ProvingReplica {
  readonly raft: { readonly configuration: Configuration };
  readonly state: ClusterState | null;
  readonly credentials: Pick<Credentials, 'isReplica' | 'caCert'>;
}

export class CaProofs {
  readonly #replica: ProvingReplica;
  #proven: readonly ReplicaId[] = [];
  /** What this host knew when those proofs were made. */
  #basis: { readonly configuration: Configuration; readonly caCert: string } | null = null;

  constructor(replica: ProvingReplica) {
    this.#replica = replica;
  }

  get proven(): readonly ReplicaId[] {
    if (this.#basis === null) return [];
    const { raft, credentials, state } = this.#replica;
    const { configuration, caCert } = this.#basis;
    return configuration === raft.configuration && caCert === credentials.caCert(state) ? this.#proven : [];
  }

  /** True if the peer, at this endpoint, has the key of the CA that this host knows, or of a successor. */
  async request(peer: ReplicaId, endpoint: Endpoint, signal: AbortSignal): Promise<boolean> {
    const { credentials, state, raft } = this.#replica;
    const caCert = credentials.caCert(state);
    const known = new X509Certificate(caCert);
    const trustedCas = (
      leaf: X509Certificate,
      issuers: readonly X509Certificate[],
    ): readonly X509Certificate[] => {
      if (!credentials.isReplica(leaf, peer, state)) return [];
      const lastSuccessor = issuers.findLastIndex((issuer) => issuer.verify(known.publicKey));
      return [known, ...issuers.slice(0, lastSuccessor + 1)];
    };
    if (!(await hasCaKeyAt(endpoint, trustedCas, deadline(PROBE_MS, signal)))) return false;
    this.#proven = [...new Set([...this.proven, peer])];
    this.#basis = { configuration: raft.configuration, caCert };
    return true;
  }
}
