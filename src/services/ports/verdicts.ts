/** Says whether a port is served, and if not, why. Pure. */

import type { PortStatus, PortVerdict, TargetState } from '../../api/ports.ts';
import { problem } from '../../api/problems/catalogue.ts';
import { openPort } from '../../api/problems/closed-ports.ts';
import { list } from '../../api/problems/definition.ts';
import { permitAdvice, STRICT_FIREWALLD } from '../../api/problems/firewalld.ts';
import { otherHostsAdvice } from '../../api/problems/ports.ts';
import type { Problem } from '../../api/status.ts';
import { type ForwardedPort, isEntry } from '../../cluster/state/ports/forwarded-ports.ts';
import {
  mappingText,
  numbersText,
  type PortRange,
  rangeText,
  targetRange,
  withOtherProtocol,
} from '../../config/ports.ts';
import {
  portPermit,
  rejectedPorts,
  type StrictForwarding,
} from '../../dataplane/firewall/strict-forwarding.ts';
import { TRANSIT_DEVICE } from '../../linux/desired-state.ts';
import type { RuntimeName } from '../../runtime/names.ts';
import type { CatalogHost } from '../catalog/catalog.ts';
import type { PortPlan } from './plan.ts';
import { useText } from './port-uses.ts';
import { isServing, type Target, type TargetFault } from './targets.ts';

type Explanation = Pick<PortVerdict, 'reason' | 'fix'>;

const EXPLAINED_MAX = 4;
const HOST_NETWORK_NOTE = "Containers in the host's network and programs of the host cannot be targets.";
const SEE_STATUS = 'See "tsflannel status --all".';

/** The status of a port on its entry host. `tunnelPort` is the UDP port of the transit tunnel. */
export function entryStatus(plan: PortPlan, tunnelPort: number): PortStatus {
  const { port, targets, active, kept, forwards } = plan;
  const ofTargets = forwards.length === 0 ? [] : explainTargets(port, targets, tunnelPort);
  const ofHost = {
    reason: `The entry host itself uses ${list(kept.map(useText))}.`,
    fix: 'Free the port there to have it forwarded.',
  };
  return {
    port: mappingText(port),
    state: stateOf(plan),
    ...joined(kept.length === 0 ? ofTargets : [ofHost, ...ofTargets]),
    targets: targets.map((target) => ({
      name: target.host.memberName,
      state: target.state,
      active: forwards.length > 0 && active.includes(target),
    })),
  };
}

/**
 * The port's status, changed to `unserved` if the entry host's firewalld rejects the port. `tsflannel status` reports
 * that firewalld as a separate problem.
 */
export function withRejected(
  status: PortStatus,
  forwards: readonly PortRange[],
  { forward }: StrictForwarding,
): PortStatus {
  const rejected = forwards.flatMap((range) => rejectedPorts(forward, range));
  if (rejected.length === 0) return status;
  const ofFirewalld = rejection('the entry host', rejected);
  return {
    ...status,
    state: 'unserved',
    ...joined(status.reason === '' ? [ofFirewalld] : [ofFirewalld, status]),
  };
}

function rejection(host: string, ports: readonly PortRange[], runtime: RuntimeName = 'Docker'): Explanation {
  return {
    reason: `On ${host}, ${STRICT_FIREWALLD}, and rejects forwarded connections to ${list(ports.map(rangeText))}.`,
    fix: `On ${host}: ${permitAdvice(portPermit(ports), { name: runtime })}`,
  };
}

/** The status of a port on a host that is only a target. */
export function targetStatus(port: ForwardedPort, own: Target, tunnelPort: number): PortStatus {
  return {
    port: mappingText(port),
    state: 'target',
    ...joined(explainTargets(port, [own], tunnelPort)),
    targets: [{ name: own.host.memberName, state: own.state, active: false }],
  };
}

export function unknownVerdict(reason: string): PortVerdict {
  return { state: 'unknown', reason, fix: SEE_STATUS, targets: [] };
}

export function planProblems(plan: PortPlan, tunnelPort: number): readonly Problem[] {
  const { port, state, reason, fix } = entryStatus(plan, tunnelPort);
  const problems = state === 'unserved' ? [problem('port-not-served', { port, reason, advice: fix })] : [];
  for (const uses of [plan.kept, plan.overridden])
    if (uses.length > 0)
      problems.push(problem('port-clash', { port, uses: uses.map(useText), isKept: uses === plan.kept }));
  return problems;
}

/**
 * A problem for each port without an entry host. No host has a verdict for such a port, so every host reports
 * it.
 */
export function entryProblems(
  ports: readonly ForwardedPort[],
  hosts: readonly CatalogHost[],
): readonly Problem[] {
  const orphans = ports.filter((port) => !hosts.some(({ nodeId }) => isEntry(port, nodeId)));
  return orphans.map((port) =>
    problem('port-without-entry', { port: mappingText(port), mayRejoin: port.on.length > 0 }),
  );
}

function stateOf({ forwards, active }: PortPlan): PortVerdict['state'] {
  if (forwards.length === 0) return 'kept';
  if (active.some(isServing)) return 'served';
  // Without Docker's rules, docker-proxy may still serve the clients of its own host.
  const mayBeProxied = active.some(({ host, fault }) => host.isOwn && fault?.cause === 'no-rules');
  return mayBeProxied || active.some(({ state }) => state === 'unknown') ? 'unknown' : 'unserved';
}

function joined(explanations: readonly Explanation[]): Explanation {
  const shown = explanations.slice(0, EXPLAINED_MAX);
  return {
    reason: shown.map(({ reason }) => reason).join(' '),
    fix: [...new Set(shown.map(({ fix }) => fix))].join(' '),
  };
}

function explainTargets(
  port: ForwardedPort,
  targets: readonly Target[],
  tunnelPort: number,
): readonly Explanation[] {
  if (targets.length > 0) return targets.flatMap((target) => explainTarget(port, target, tunnelPort) ?? []);
  const fix = otherHostsAdvice(mappingText(port), port.to.length > 0);
  return [{ reason: 'None of its target hosts is a member of the cluster.', fix }];
}

function explainTarget(
  port: ForwardedPort,
  { host, state, fault }: Target,
  tunnelPort: number,
): Explanation | null {
  const name = host.memberName;
  const range = targetRange(port);
  const container = `The container ${fault?.container ? `${fault.container} ` : ''}that publishes ${rangeText(range)} on ${name}`;
  const option = publishOption(range);
  if (fault?.byFirewalld) return rejection(name, [range], fault.runtime);
  if (fault?.cause === 'other-protocol') return explainOtherProtocol(port, fault, name);
  const ofFault = fault && explainFault(fault, container, name);
  if (ofFault) return ofFault;
  const explanations: Record<TargetState, Explanation | null> = {
    ready: null,
    partial: {
      reason: `Healthy containers on ${name} publish only a part of ${rangeText(range)}.`,
      fix: 'Publish the other ports too, if clients need them.',
    },
    unhealthy: { reason: `${container} has not passed its health check.`, fix: 'See "tsflannel ps".' },
    stopping: { reason: `${container} is stopping or paused.`, fix: 'See "tsflannel ps".' },
    'one-address': {
      reason: `${container} does so on one address only.`,
      fix: `Publish it on all addresses: ${option}.`,
    },
    unpublished: {
      reason: `No running container on ${name} publishes ${rangeText(range)}.`,
      fix: `Start one there with ${option}. ${HOST_NETWORK_NOTE}`,
    },
    unreachable: {
      reason: `Host ${name} is unreachable.`,
      fix: `Run "tsflannel why ${name}" on the entry host.`,
    },
    'no-tunnel': {
      reason: `Host ${name} does not respond through the tunnel for forwarded ports.`,
      fix: `${openPort(`UDP port ${tunnelPort} in the firewalls of both hosts`, ['the container network'])}. ${SEE_STATUS}`,
    },
    unknown: {
      reason: `The agent on ${name} is not responding, so its containers are not known.`,
      fix: 'Start that agent. Forwarding goes on without it.',
    },
  };
  return explanations[state];
}

function explainOtherProtocol(port: ForwardedPort, { container }: TargetFault, host: string): Explanation {
  const range = targetRange(port);
  const other = withOtherProtocol(port);
  return {
    reason: `No running container on ${host} publishes ${rangeText(range)}, but ${container} does so for ${other.protocol.toUpperCase()}.`,
    fix: `Start a container there with ${publishOption(range)}. If ${container} is meant, recreate it with that option, or forward ${mappingText(other)} instead. ${HOST_NETWORK_NOTE}`,
  };
}

/**
 * Explains a target's fault; null if the target's state already explains it. `container` is the text that begins the
 * sentence.
 */
function explainFault(fault: TargetFault, container: string, host: string): Explanation | null {
  const cli = fault.runtime.toLowerCase();
  const inspect = `Run "${cli} inspect --format '{{json .Config.Healthcheck}} {{json .State.Health}}' ${fault.container}" on ${host} to see the check and its results.`;
  switch (fault.cause) {
    case 'starting':
      return {
        reason: `${container} has not passed its first health check yet.`,
        fix: `Wait for it: the first check runs after its interval, which is 30 s unless --health-interval sets it. ${inspect}`,
      };
    case 'unhealthy':
      return { reason: `${container} fails its health check.`, fix: inspect };
    case 'no-rules': {
      const rewrite =
        fault.runtime === 'Podman'
          ? `Run "podman network reload --all" on ${host}.`
          : `Restart Docker on ${host}: "systemctl restart docker". It must not be rootless, nor have "iptables": false.`;
      // Podman, and Docker with nftables, add no iptables rule that accepts the port, so FORWARD's policy applies.
      const accept = `If the port stays closed under iptables' FORWARD policy DROP, as with ufw, accept what comes in on ${TRANSIT_DEVICE} there.`;
      return {
        reason: `${container} gets no forwarded connections, because ${fault.runtime}'s firewall rules for the port are missing, as after a flush.`,
        fix: `${rewrite} ${accept}`,
      };
    }
    case 'no-runtime':
      return {
        reason: `${fault.runtime} on ${host} is not responding, so its containers are not known.`,
        fix: `Start ${fault.runtime} there. Forwarding goes on without it.`,
      };
    default:
      return null;
  }
}

/**
 * The `-p` option that publishes a range. It includes the address, because the runtime or a network may have
 * another default.
 */
function publishOption(range: PortRange): string {
  const inContainer = range.first === range.last ? 'PORT' : numbersText(range);
  return `"-p 0.0.0.0:${numbersText(range)}:${inContainer}/${range.protocol}"`;
}
