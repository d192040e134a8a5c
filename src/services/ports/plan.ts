/** Decides what an entry host does with each of its forwarded ports. Pure. */

import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { type ForwardedPort, isEntry, isTarget } from '../../cluster/state/ports/forwarded-ports.ts';
import { isRemapped, subtractRanges } from '../../config/ports.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Catalog } from '../catalog/catalog.ts';
import type { Forward } from './entry-table.ts';
import { clashesWith, type PortUse } from './port-uses.ts';
import { activeTargets, isServing, type Target, type TargetFaults, targetsOf } from './targets.ts';

export interface EntryFacts {
  readonly nodeId: NodeId;
  readonly catalog: Catalog;
  readonly uses: readonly PortUse[];
  /** The transit address of each target to which this host has a tunnel. */
  readonly addresses: ReadonlyMap<NodeId, Ip>;
  /** The transit addresses that do not respond. */
  readonly unresponsive: ReadonlySet<Ip>;
  readonly faults: TargetFaults;
}

export interface PortPlan {
  readonly port: ForwardedPort;
  readonly targets: readonly Target[];
  readonly active: readonly Target[];
  /** The transit addresses of the targets that keep their existing flows. */
  readonly continuing: readonly Ip[];
  /** The host's own uses of the port that win over the forward. The uses in `overridden` lose their clients to it. */
  readonly kept: readonly PortUse[];
  readonly overridden: readonly PortUse[];
  /** One forward for each part of the port range that is not in `kept`. */
  readonly forwards: readonly Forward[];
}

export function planPorts(facts: EntryFacts): readonly PortPlan[] {
  const ports = facts.catalog.settings.ports?.list ?? [];
  return ports.filter((port) => isEntry(port, facts.nodeId)).map((port) => planPort(port, facts));
}

function planPort(
  port: ForwardedPort,
  { nodeId, catalog, uses, addresses, unresponsive, faults }: EntryFacts,
): PortPlan {
  const isCutOff = (host: NodeId): boolean => {
    const address = addresses.get(host);
    return host !== nodeId && (address === undefined || unresponsive.has(address));
  };
  const addressesOf = (some: readonly Target[]): readonly Ip[] =>
    some.flatMap(({ host }) => addresses.get(host.nodeId) ?? []);
  const targets = targetsOf(port, catalog.hosts, new Set(port.to.filter(isCutOff)), faults);
  const active = activeTargets(targets);
  const isLocal = active.some(({ host }) => host.isOwn);
  const standby = targets.filter((target) => !target.host.isOwn && isServing(target));
  const choice = {
    targetPort: isRemapped(port) ? port.target : null,
    isLocal,
    addresses: addressesOf(isLocal ? activeTargets(standby) : active),
    isRetried: targets.length > 1 && targets.some(isServing),
  };

  // With entry hosts `all`, a local use wins, because a host that joins later was never checked for clashes. On a named
  // entry host the forward wins, so that no user can take the port by listening on it.
  const clashes = clashesWith(port, uses, isTarget(port, nodeId));
  const kept = clashes.filter(({ by }) => port.on === 'all' || by === 'the cluster');
  return {
    port,
    targets,
    active,
    continuing: addressesOf(targets.filter((target) => active.includes(target) || mayRun(target))),
    kept,
    overridden: clashes.filter((use) => !kept.includes(use)),
    forwards: subtractRanges(port, kept).map((range) => ({ ...range, ...choice })),
  };
}

function mayRun(target: Target): boolean {
  return isServing(target) || ['unhealthy', 'stopping', 'unknown'].includes(target.state);
}
