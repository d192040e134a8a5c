/** The extra that applies the networks' policies, and keeps requests from the next owner of an address. */
import { rethrow, Worker } from '../../lib/async/worker.ts';
import { ContainerPorts } from '../../services/policy/container-ports.ts';
import { Enforcer } from '../../services/policy/enforcer.ts';
import { LostPorts } from '../../services/policy/reuse/lost-ports.ts';
import { loggedOwners } from '../../services/policy/reuse/owners.ts';
import { ReuseGuard } from '../../services/policy/reuse/reuse-guard.ts';
import { dataFiles } from '../membership/data-directory.ts';
import type { ExtraContext, Hooks } from './extra.ts';

/** How long the kernel's events for a new bridge port are collected. */
const PORTS_MS = 100;

export function startPolicies(context: ExtraContext): Hooks {
  const { network, cluster, extras, resources, log, parts, provide } = context;
  const { system, urgentTables: tables, start } = resources;
  const search = provide('containerPorts', new ContainerPorts(system));
  const lostPorts = provide('lostPorts', parts.add(new LostPorts(() => extras.engine.noteLostEvents())));
  const guard = new ReuseGuard({
    tables,
    search,
    lostPorts,
    lists: cluster.lists,
    leases: () => network.dataPlane.snapshot,
    store: resources.holdStore,
    logged: loggedOwners(cluster.connectedReplica?.state?.names.get(cluster.nodeId) ?? []),
    onOpened: () => extras.services?.refresh(),
    onPorts: () => enforcer.writeSoon(),
    log,
  });
  const enforcer: Enforcer = new Enforcer({
    tables,
    system,
    search,
    guard,
    denialFile: dataFiles(start.dataDir).denials,
    log,
  });
  provide('enforcer', parts.add(enforcer));
  provide('reuseGuard', parts.add(guard));
  // The first catalog was built without the guard.
  queueMicrotask(() => extras.services?.refresh());
  watchPorts(context, search);
  return {
    onCatalog: (catalog) => {
      guard.update(catalog);
      enforcer.update(catalog);
    },
    onLeases: () => guard.followHosts(),
    onLists: () => guard.followHosts(),
    onBridgePorts: () => {
      guard.followPorts();
      enforcer.followPorts();
    },
    // After a boot, the addresses of the last containers must be closed before Docker assigns them again.
    beforeReady: () => guard.flush(),
  };
}

/** Tells the extras when containers may have new bridge ports. The kernel knows that also when the runtime reports nothing. */
function watchPorts({ network, parts, notify }: ExtraContext, search: ContainerPorts): void {
  const notifier = parts.add(
    new Worker({ run: async () => notify((hooks) => hooks.onBridgePorts?.()), onError: rethrow }),
  );
  const follow = (index: number | null, name: string | null): void => {
    if (search.follow(index, name)) notifier.wake(PORTS_MS);
  };
  const unsubscribe = network.kernel.onEvent((event) => {
    if (event.kind === 'overflow') follow(null, null);
    if (event.kind === 'link' && event.port !== undefined) follow(event.port, event.iface);
  });
  parts.add({ close: unsubscribe });
}
