/**
 * Checks whether the cluster's address ranges shadow routes, DNS servers or peers that this host needs, and keeps
 * the warnings for `status`. A range was free on the hosts that responded when it was chosen, but hosts, VPNs and
 * DNS servers may be added later. The check changes nothing on the host.
 */

import type { Problem } from '../../api/status.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import { occupiedRanges } from '../../dataplane/networks/placement.ts';
import {
  type ClusterRange,
  clusterRanges,
  isHidden,
  rangeOverlaps,
} from '../../diagnose/host/range-overlaps.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { type Cidr, cidrContains, cidrFamily } from '../../lib/net/cidr.ts';
import { commonPrefix } from '../../lib/net/cidr-set.ts';
import { FAMILIES, type Ip } from '../../lib/net/ip.ts';
import type { ActualRoute } from '../../linux/kernel.ts';
import { ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import { peersOf } from '../../linux/proc/connection-peers.ts';
import type { HostKernel, System } from '../../linux/system.ts';
import { readAllResolvers } from '../../runtime/containers/resolver-settings.ts';

/**
 * The interval of the periodic check, which finds the changes that cause no kernel event: those of a VPN's own
 * routing table, and of DNS servers.
 */
const INTERVAL_MS = 30_000;
const SETTLE_MS = 1_000;
/** The pause between checks, as a multiple of the time that listing the routes took, because a router may have a million. */
const PAUSE_FACTOR = 200;

export class RangeWatch extends PeriodicCheck {
  /** Keeps `status --wait healthy` from listing the routes, which takes long on a router. */
  readonly onlyWarns = true;
  readonly #system: System;
  readonly #kernel: HostKernel;
  readonly #dataPlane: DataPlane;
  readonly #podBridges: readonly string[];
  #pauseMs = 0;
  #lastTookMs = 0;
  /**
   * The ranges in which no open connection to an external host was found. They are not searched again, because the
   * cluster's routes prevent new connections of that kind.
   */
  #searched: readonly Cidr[] = [];

  constructor(
    system: System,
    kernel: HostKernel,
    dataPlane: DataPlane,
    log: Log,
    podBridges: readonly string[] = [],
  ) {
    const onError = reportTo(log, 'range-check-failed', "Cannot check the cluster's ranges for conflicts.");
    super({ log, retryMs: INTERVAL_MS, onError });
    this.#podBridges = podBridges;
    this.#system = system;
    this.#kernel = kernel;
    this.#dataPlane = dataPlane;

    const wake = (): void => this.wake(Math.max(SETTLE_MS, this.#pauseMs));
    this.untilClosed(dataPlane.networks.onChange(wake));
    this.untilClosed(
      kernel.onEvent((event) => {
        if (event.kind === 'route' && event.protocol !== ROUTE_PROTOCOL) wake();
        if (event.kind === 'address' && !event.iface?.startsWith('veth')) wake();
      }),
    );
    wake();
  }

  protected async find(): Promise<readonly Problem[]> {
    const { snapshot, networks } = this.#dataPlane;
    const ranges = snapshot === null ? [] : clusterRanges(snapshot, networks.list);
    const startMs = performance.now();
    const foreign = await this.#foreignRoutes(ranges.map(({ range }) => range));
    const tookMs = performance.now() - startMs;
    // Use the faster of the last two listings, because one may have been slowed by a busy moment.
    this.#pauseMs = Math.min(tookMs, this.#lastTookMs) * PAUSE_FACTOR;
    this.#lastTookMs = tookMs;
    const { addresses } = await this.#kernel.interfaces();
    const problems = rangeOverlaps(ranges, {
      occupied: occupiedRanges({ addresses, foreign }).filter(
        ({ iface }) => !this.#podBridges.includes(iface ?? ''),
      ),
      resolvers: readAllResolvers(this.#system.root),
      peers: await this.#hiddenPeers(ranges, new Set(addresses.map(({ ip }) => ip))),
    });
    this.wake(Math.max(INTERVAL_MS, this.#pauseMs));
    return problems;
  }

  async #foreignRoutes(ranges: readonly Cidr[]): Promise<readonly ActualRoute[]> {
    const routes: (readonly ActualRoute[])[] = [];
    for (const family of FAMILIES) {
      const all = commonPrefix(ranges.filter((range) => cidrFamily(range) === family));
      if (all !== undefined)
        routes.push(await this.#kernel.foreignRoutes(all), await this.#kernel.policyRoutes(all));
    }
    // Keep only unicast routes. A blackhole route, such as one that keeps private addresses from leaving the host,
    // has no destination that a range could shadow.
    return routes.flat().filter(({ type }) => type === 'unicast');
  }

  async #hiddenPeers(ranges: readonly ClusterRange[], own: ReadonlySet<Ip>): Promise<readonly Ip[]> {
    const all = ranges.map(({ range }) => range);
    this.#searched = this.#searched.filter((range) => all.includes(range));
    if (this.#searched.length === all.length) return [];
    // Skip connections whose local address is in the range too: their peer may be a container of another host.
    const hidden = await this.#system.openConnections(own, ({ local, peer }) =>
      ranges.some((one) => isHidden(one, peer) && !cidrContains(one.range, local)),
    );
    this.#searched = hidden.length === 0 ? all : [];
    return peersOf(hidden);
  }
}
