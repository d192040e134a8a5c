/**
 * Reports the problems of the host's own routing: routes that cut it off by leading into tsflannel's devices, bridges
 * without a route, and source routing that drops the clients of forwarded ports. It changes nothing.
 */

import type { Problem } from '../../api/status.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import type { InterfaceWatcher } from '../../dataplane/interface/interface-watcher.ts';
import { type BridgedSubnet, bridgeRouteProblems } from '../../dataplane/kernel/bridge-routes.ts';
import { misroutedProblems, type PeerAddress } from '../../dataplane/kernel/misrouted.ts';
import { filteredSourceProblems } from '../../dataplane/transit/source-routes.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { Kernel, KernelEvent } from '../../linux/kernel.ts';
import { ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import type { Sysctls } from '../../linux/proc/sysctl.ts';

/**
 * The interval of periodic checks. They are needed because route events cover only the main table, and in it only
 * default routes and routes to peers.
 */
const INTERVAL_MS = 30_000;
/** The pause after an event, which also limits the checks while a routing daemon is busy. */
const SETTLE_MS = 500;

export interface RouteWatchOptions {
  readonly kernel: Kernel;
  readonly watcher: Pick<InterfaceWatcher, 'interfaces'>;
  readonly sysctls: Sysctls;
  readonly dataPlane: Pick<DataPlane, 'snapshot' | 'host' | 'sourceRoutes' | 'firewallConfig'>;
  readonly nameOf: (nodeId: NodeId) => string;
  readonly log: Log;
}

export class RouteWatch extends PeriodicCheck {
  readonly #options: RouteWatchOptions;

  constructor(options: RouteWatchOptions) {
    const { kernel, log } = options;
    const onError = reportTo(log, 'route-check-failed', 'Cannot check the routes to other hosts.');
    super({ log, intervalMs: INTERVAL_MS, retryMs: INTERVAL_MS, onError });
    this.#options = options;
    this.untilClosed(
      kernel.onEvent((event) => {
        if (this.#concerns(event)) this.wake(SETTLE_MS);
      }),
    );
    this.wake(SETTLE_MS);
  }

  #concerns(event: KernelEvent): boolean {
    if (event.kind === 'route') return event.protocol !== ROUTE_PROTOCOL;
    // Recheck open problems on link and address events too, because the kernel sends no route event when it deletes a
    // route along with its interface or source address.
    if (event.kind === 'link' || event.kind === 'address') return this.problems.length > 0;
    return event.kind === 'rule' || event.kind === 'overflow';
  }

  protected async find(): Promise<readonly Problem[]> {
    const { kernel, watcher, sysctls, dataPlane } = this.#options;
    const bridges = dataPlane.firewallConfig?.families.flatMap(({ bridge }) => bridge ?? []);
    return [
      ...(await misroutedProblems(kernel, this.#peers(), dataPlane.host?.iface ?? null, bridges)),
      ...(await bridgeRouteProblems(kernel, watcher.interfaces, this.#bridgedSubnets())),
      ...(await filteredSourceProblems(dataPlane.sourceRoutes, kernel, sysctls)),
    ];
  }

  #bridgedSubnets(): readonly BridgedSubnet[] {
    return (this.#options.dataPlane.firewallConfig?.families ?? []).flatMap(({ bridge, subnet, named }) => [
      ...(bridge === undefined ? [] : [{ bridge, subnet }]),
      ...(named?.local ?? []).map((network) => ({ bridge: network.bridge, subnet: network.slice })),
    ]);
  }

  #peers(): readonly PeerAddress[] {
    const { dataPlane, nameOf } = this.#options;
    return (dataPlane.snapshot?.peers ?? []).flatMap(({ nodeId, attributes: { publicIp, publicIpv6 } }) =>
      [publicIp, publicIpv6].flatMap((ip) =>
        ip === null || isPlaceholder(ip) ? [] : { name: nameOf(nodeId), ip },
      ),
    );
  }
}
