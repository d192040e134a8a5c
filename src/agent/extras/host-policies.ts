/** The extra that applies the networks' policies, and keeps requests from the next owner of an address. */
import { Enforcer } from '../../services/policy/enforcer.ts';
import { loggedOwners } from '../../services/policy/reuse/owners.ts';
import { ReuseGuard } from '../../services/policy/reuse/reuse-guard.ts';
import { dataFiles } from '../membership/data-directory.ts';
import type { ExtraContext, Hooks } from './extra.ts';

export function startPolicies({ network, cluster, resources, log, parts, provide }: ExtraContext): Hooks {
  const { system, urgentTables: tables, start } = resources;
  const guard = new ReuseGuard({
    tables,
    system,
    lists: cluster.lists,
    leases: () => network.dataPlane.snapshot,
    store: resources.holdStore,
    logged: loggedOwners(cluster.connectedReplica?.state?.names.get(cluster.nodeId) ?? []),
    onPorts: () => enforcer.writeSoon(),
    log,
  });
  const enforcer: Enforcer = new Enforcer({
    tables,
    system,
    guard,
    denialFile: dataFiles(start.dataDir).denials,
    log,
  });
  provide('enforcer', parts.add(enforcer));
  provide('reuseGuard', parts.add(guard));
  const unsubscribe = network.kernel.onEvent((event) => {
    if (event.kind === 'overflow') guard.followPort(null);
    if (event.kind !== 'link' || event.port === undefined) return;
    guard.followPort(event.port);
    enforcer.followPortName(event.port, event.iface);
  });
  parts.add({ close: unsubscribe });
  return {
    onCatalog: (catalog) => {
      guard.update(catalog);
      enforcer.update(catalog);
    },
    onLeases: () => guard.followHosts(),
    onLists: () => guard.followHosts(),
    onBridgePorts: () => enforcer.followPorts(),
    // After a boot, the addresses of the last containers must be closed before Docker assigns them again.
    beforeReady: () => guard.flush(),
  };
}
