/** The targets of a forwarded port, and which of them get new connections. Pure. */
import type { TargetState } from '../../api/ports.ts';
import type { RuntimeTerms } from '../../api/problems/runtime-terms.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import {
  type ForwardedPort,
  isEntry,
  isTarget,
  type PortFault,
} from '../../cluster/state/ports/forwarded-ports.ts';
import { mappingText, rangeText, targetRange } from '../../config/ports.ts';
import type { Catalog, CatalogHost } from '../catalog/catalog.ts';
import { ANNOUNCED_STATE } from '../catalog/local/published-ports.ts';

export interface Target {
  readonly host: CatalogHost;
  readonly state: TargetState;
  /** The cause of `state` as the target host reports it, once that host has been queried. */
  readonly fault?: TargetFault;
}

export interface TargetFault extends PortFault {
  readonly runtime: RuntimeTerms['name'];
}

/** The faults that each target host has reported. */
export type TargetFaults = ReadonlyMap<NodeId, readonly TargetFault[]>;

/**
 * The targets of a port, each with its state. `cutOff` are the hosts that do not respond through the transit
 * tunnel.
 */
export function targetsOf(
  port: ForwardedPort,
  hosts: readonly CatalogHost[],
  cutOff: ReadonlySet<NodeId>,
  faults: TargetFaults = new Map(),
): readonly Target[] {
  const published = rangeText(targetRange(port));
  const stateOf = ({ nodeId, liveness, publications }: CatalogHost): TargetState => {
    if (cutOff.has(nodeId)) return liveness === 'lost' ? 'unreachable' : 'no-tunnel';
    if (liveness === 'lost' || liveness === 'agent-gone') return 'unknown';
    return publications.find((each) => each.port === published)?.state ?? 'unpublished';
  };
  const targetOf = (host: CatalogHost): Target => {
    const state = stateOf(host);
    const fault = faults.get(host.nodeId)?.find((each) => each.port === published);
    const explainsState = fault !== undefined && (ANNOUNCED_STATE[fault.cause] ?? 'unpublished') === state;
    if (!explainsState) return { host, state };
    return { host, state: fault.cause === 'no-runtime' ? 'unknown' : state, fault };
  };
  return hosts.filter(({ nodeId }) => isTarget(port, nodeId)).map(targetOf);
}

export function isServing({ state }: Pick<Target, 'state'>): boolean {
  return state === 'ready' || state === 'partial';
}

/** Whether the target host's agent may be able to report a fault that explains the target's state. */
export function mayHaveFault({ state, fault }: Target): boolean {
  return fault !== undefined || ['one-address', 'stopping', 'unhealthy', 'unpublished'].includes(state);
}

function isSubstitute({ host, state }: Target): boolean {
  return state === 'ready' && !host.isDrained;
}

/**
 * The groups of targets, best first. The first non-empty group gets the connections. The last groups are still tried
 * because their state may be outdated, and a target without a container just refuses the connection. A target whose
 * container is unhealthy or stopping is in no group.
 */
const PREFERENCES: readonly ((target: Target) => boolean)[] = [
  (target) => isSubstitute(target) && target.host.liveness === 'up',
  isSubstitute,
  (target) => isServing(target) && !target.host.isDrained,
  isServing,
  ({ state, host }) => state === 'unknown' && host.liveness !== 'lost' && host.publications.some(isServing),
  ({ state }) => state === 'unknown',
  ({ state }) => state === 'no-tunnel',
  ({ fault }) => fault?.cause === 'no-rules',
  ({ state }) => state === 'unpublished' || state === 'one-address',
  ({ state }) => state === 'unreachable',
];

/** The targets that get new connections: the best group, or only this host if it is in that group. */
export function activeTargets(targets: readonly Target[]): readonly Target[] {
  const best =
    PREFERENCES.map((isPreferred) => targets.filter(isPreferred)).find(({ length }) => length > 0) ?? [];
  const own = best.find(({ host }) => host.isOwn);
  return own === undefined ? best : [own];
}

/** The forwarded ports that close when a host goes down, because no other host in service has its role. */
export function portsClosingWith(
  { settings, hosts }: Catalog,
  leaving: NodeId,
): readonly { readonly port: string; readonly role: 'entry' | 'target' }[] {
  const staying = hosts.filter(
    (host) => host.nodeId !== leaving && !host.isDrained && host.liveness !== 'lost',
  );
  return (settings.ports?.list ?? []).flatMap((port) => {
    const isLastEntry = isEntry(port, leaving) && !staying.some(({ nodeId }) => isEntry(port, nodeId));
    const isLastTarget = isTarget(port, leaving) && !targetsOf(port, staying, new Set()).some(isServing);
    if (!isLastEntry && !isLastTarget) return [];
    return { port: mappingText(port), role: isLastTarget ? 'target' : 'entry' };
  });
}
