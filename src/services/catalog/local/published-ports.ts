/** The state of the ports forwarded to this host, as announced to the hosts that forward them (entry hosts). Pure. */

import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import {
  type ForwardedPort,
  isTarget,
  type PortFault,
  type Publication,
} from '../../../cluster/state/ports/forwarded-ports.ts';
import {
  type PortRange,
  rangesOverlap,
  rangeText,
  subtractRanges,
  targetRange,
  withOtherProtocol,
} from '../../../config/ports.ts';
import type { LocalContainer } from './local-container.ts';

export interface TargetFacts {
  readonly nodeId: NodeId;
  readonly ports: readonly ForwardedPort[];
  readonly local: readonly LocalContainer[];
  /** The published ports that the firewall does not forward to their container. */
  readonly undelivered: readonly PortRange[];
  /**
   * The ports that still have NAT rules while the container runtime is down. With live-restore, their containers keep
   * running.
   */
  readonly unattended?: readonly PortRange[];
}

interface Finding {
  readonly cause: 'ready' | 'partial' | PortFault['cause'];
  readonly container?: string;
}

/** The state announced for each cause. With null the port is left out, so entry hosts of any release avoid it. */
export const ANNOUNCED_STATE: Readonly<Record<Finding['cause'], Publication['state'] | null>> = {
  ready: 'ready',
  partial: 'partial',
  'one-address': 'one-address',
  stopping: 'stopping',
  starting: 'unhealthy',
  unhealthy: 'unhealthy',
  'no-rules': null,
  'no-runtime': null,
  'other-protocol': null,
};

export function localPublications(facts: TargetFacts): readonly Publication[] {
  return [...findings(facts)].flatMap(([port, { cause }]) => {
    const state = ANNOUNCED_STATE[cause];
    return state === null ? [] : { port, state };
  });
}

export function localFaults(facts: TargetFacts): readonly PortFault[] {
  return [...findings(facts)].flatMap(([port, { cause, ...culprit }]) =>
    cause === 'ready' || cause === 'partial' ? [] : { port, cause, ...culprit },
  );
}

/**
 * The state of each port that is forwarded to this host. A port that no running container publishes for
 * either protocol is left out.
 */
function findings(facts: TargetFacts): ReadonlyMap<string, Finding> {
  const byPort = new Map<string, Finding>();
  for (const range of facts.ports.filter((port) => isTarget(port, facts.nodeId)).map(targetRange)) {
    const finding = findingFor(range, facts);
    if (finding !== null) byPort.set(rangeText(range), finding);
  }
  return byPort;
}

/**
 * The state of one port, or why it is not served. Each step keeps the bindings that pass one more condition,
 * and the first step that leaves none is the cause.
 */
function findingFor(range: PortRange, { local, undelivered, unattended = [] }: TargetFacts): Finding | null {
  const servers = local.filter(({ listing }) => !listing.isTask);
  const bindingsOf = (ports: PortRange) =>
    servers.flatMap((container) =>
      (container.bindings ?? [])
        .filter((each) => rangesOverlap(each, ports))
        .map((each) => ({ ...each, container })),
    );
  const published = bindingsOf(range);
  const blame = (cause: PortFault['cause'], [binding]: typeof published): Finding | null =>
    binding === undefined ? null : { cause, container: binding.container.name };

  if (published.length === 0 && unattended.some((each) => rangesOverlap(each, range)))
    return { cause: 'no-runtime' };
  if (published.length === 0) return blame('other-protocol', bindingsOf(withOtherProtocol(range)));
  const reachable = published.filter(({ scope }) => scope === 'all');
  if (reachable.length === 0) return blame('one-address', published);
  const serving = reachable.filter(({ container }) => container.listing.isServing);
  if (serving.length === 0) return blame('stopping', reachable);
  const healthy = serving.filter(({ container }) => (container.listing.health ?? 'healthy') === 'healthy');
  if (healthy.length === 0)
    return blame(serving[0]?.container.listing.health === 'starting' ? 'starting' : 'unhealthy', serving);
  const delivered = healthy.flatMap((binding) => subtractRanges(binding, undelivered));
  if (!delivered.some((each) => rangesOverlap(each, range))) return blame('no-rules', healthy);
  return { cause: subtractRanges(range, delivered).length === 0 ? 'ready' : 'partial' };
}
