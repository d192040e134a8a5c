/**
 * Keeps the problems of the host's own routing: routes that cut it off by leading into tsflannel's devices, bridges
 * without a route, and source routing that drops the clients of forwarded ports. It changes nothing.
 */
import { ProblemLog } from '../../api/problems/problem-log.ts';
import type { Problem } from '../../api/status.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import type { InterfaceWatcher } from '../../dataplane/interface/interface-watcher.ts';
import { type BridgedSubnet, bridgeRouteProblems } from '../../dataplane/kernel/bridge-routes.ts';
import { misroutedProblems, type PeerAddress } from '../../dataplane/kernel/misrouted.ts';
import { filteredSourceProblems } from '../../dataplane/transit/source-routes.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { Kernel, KernelEvent } from '../../linux/kernel.ts';
import { ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import type { Sysctls } from '../../linux/proc/sysctl.ts';

/** The kernel's events cover only the main table, and there only default routes and those to peers. */
const INTERVAL_MS = 30_000;
/** Also limits the checks while a routing daemon is busy. */
const SETTLE_MS = 500;

export interface RouteWatchOptions {
  readonly kernel: Kernel;
  readonly watcher: Pick<InterfaceWatcher, 'interfaces'>;
  readonly sysctls: Sysctls;
  readonly dataPlane: Pick<DataPlane, 'snapshot' | 'host' | 'sourceRoutes' | 'firewallConfig'>;
  readonly nameOf: (nodeId: NodeId) => string;
  readonly log: Log;
}

export class RouteWatch {
  readonly #options: RouteWatchOptions;
  readonly #log: ProblemLog;
  readonly #worker: Worker;
  readonly #stopListening: () => void;
  #problems: readonly Problem[] = [];

  constructor(options: RouteWatchOptions) {
    const { kernel, log } = options;
    this.#options = options;
    this.#log = new ProblemLog(log);
    const onError = reportTo(log, 'route-check-failed', 'Cannot check the routes to other hosts.');
    this.#worker = new Worker({
      run: () => this.#check(),
      intervalMs: INTERVAL_MS,
      retryMs: INTERVAL_MS,
      onError,
    });
    this.#stopListening = kernel.onEvent((event) => {
      if (this.#concerns(event)) this.#worker.wake(SETTLE_MS);
    });
    this.#worker.wake(SETTLE_MS);
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  async recheck(): Promise<boolean> {
    await this.#worker.finish();
    return true;
  }

  async close(): Promise<void> {
    this.#stopListening();
    await this.#worker.close();
  }

  #concerns(event: KernelEvent): boolean {
    if (event.kind === 'route') return event.protocol !== ROUTE_PROTOCOL;
    // A route goes without an event when its interface or its source address does.
    if (event.kind === 'link' || event.kind === 'address') return this.#problems.length > 0;
    return event.kind === 'rule' || event.kind === 'overflow';
  }

  async #check(): Promise<void> {
    const { kernel, watcher, sysctls, dataPlane } = this.#options;
    const bridges = dataPlane.firewallConfig?.families.flatMap(({ bridge }) => bridge ?? []);
    this.#problems = [
      ...(await misroutedProblems(kernel, this.#peers(), dataPlane.host?.iface ?? null, bridges)),
      ...(await bridgeRouteProblems(kernel, watcher.interfaces, this.#bridgedSubnets())),
      ...(await filteredSourceProblems(dataPlane.sourceRoutes, kernel, sysctls)),
    ];
    this.#log.update(this.#problems);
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
