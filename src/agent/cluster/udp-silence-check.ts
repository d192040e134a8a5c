/**
 * Warns of peers to which no path passes more than pings. Agent probes also go unanswered if either agent is stopped, or
 * cannot send or receive them. So the check asks the peer's agent, and warns only if a later probe is lost as well.
 */
import type { PathKind } from '../../api/path-kinds.ts';
import type { Problem } from '../../api/status.ts';
import { type Lease, subnetOf, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { PATH_TRAITS } from '../../dataplane/paths/path-setup.ts';
import { pingOnlyProblem } from '../../diagnose/peers/ping-only.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { type Cidr, cidrBase, cidrFamily } from '../../lib/net/cidr.ts';
import type { HostNetwork } from '../network/host-network.ts';
import { type Querier, queryHost } from './queries/query-host.ts';

const CHECK_MS = 5_000;
/**
 * How long a peer's response is used, times the number of suspects. A filter may stay for ever, and each query makes the
 * peer read its firewall rules.
 */
const RESPONSE_MS = 30_000;
const QUERIED_MAX = 4;

/** What is known of a subnet that responds only to pings. Times are those of `performance.now`. */
interface Suspect {
  readonly lease: Lease;
  queriedMs: number;
  /** Since when both agents are known to send and receive agent probes; null if they are not. */
  ableSinceMs: number | null;
}

export class UdpSilenceCheck extends PeriodicCheck {
  readonly onlyWarns = true;
  readonly #network: HostNetwork;
  readonly #cluster: Querier;
  readonly #suspects = new Map<Cidr, Suspect>();

  constructor(network: HostNetwork, cluster: Querier) {
    super({ intervalMs: CHECK_MS });
    this.#network = network;
    this.#cluster = cluster;
  }

  override get problems(): readonly Problem[] {
    const { dataPlane, nameOf } = this.#network;
    const { paths, snapshot } = dataPlane;
    const confirmed = [...this.#suspects].flatMap(([subnet, { lease, ableSinceMs }]) => {
      const lastMs = paths.silentPaths(subnet)?.lastMs;
      const isConfirmed = lastMs !== undefined && ableSinceMs !== null && lastMs > ableSinceMs;
      const isReported = paths.passesOnlyPings(subnet) && paths.current.get(subnet)?.kind === 'direct';
      return isConfirmed && !isReported ? { name: nameOf(lease.nodeId), subnet } : [];
    });
    return snapshot === null ? [] : pingOnlyProblem(snapshot.config, confirmed, false);
  }

  protected async find(signal: AbortSignal): Promise<readonly Problem[]> {
    const { paths, snapshot } = this.#network.dataPlane;
    const before = new Map(this.#suspects);
    this.#suspects.clear();
    for (const lease of snapshot?.peers ?? [])
      for (const subnet of subnetsOf(lease).filter((each) => paths.silentPaths(each) !== null))
        this.#suspects.set(
          subnet,
          before.get(subnet) ?? { lease, queriedMs: Number.NEGATIVE_INFINITY, ableSinceMs: null },
        );

    const due = [...this.#suspects]
      .filter(([, { queriedMs }]) => performance.now() - queriedMs >= RESPONSE_MS * this.#suspects.size)
      .toSorted(([, a], [, b]) => a.queriedMs - b.queriedMs || 0);
    for (const [subnet, suspect] of due.slice(0, QUERIED_MAX)) {
      const kinds = paths.silentPaths(subnet)?.kinds ?? [];
      const results = await Promise.all(
        kinds.map((kind) => this.#canProbe(suspect.lease, subnet, kind, signal)),
      );
      suspect.queriedMs = performance.now();
      const areAble = results.length > 0 && !results.includes(false);
      suspect.ableSinceMs = areAble ? (suspect.ableSinceMs ?? suspect.queriedMs) : null;
    }
    return [];
  }

  /** Whether both agents can send and receive agent probes on a path. */
  async #canProbe(peer: Lease, subnet: Cidr, kind: PathKind, signal: AbortSignal): Promise<boolean> {
    const { paths, snapshot } = this.#network.dataPlane;
    const own = snapshot?.own && subnetOf(snapshot.own, cidrFamily(subnet));
    if (!own || !paths.agentProbes?.worksOn(PATH_TRAITS[kind].probes, cidrBase(subnet))) return false;

    const ends = { src: cidrBase(own), dst: cidrBase(subnet) };
    const way = kind === 'direct' ? 'direct' : 'vxlan';
    const query = { method: 'host-view', version: 1, way, ...ends } as const;
    const { response } = await queryHost(this.#cluster, peer.nodeId, query, signal);
    return response?.hasAgentProbes === true;
  }
}
