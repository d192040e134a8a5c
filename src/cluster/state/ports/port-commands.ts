/** The state machine's commands for forwarded ports. Each is idempotent. Pure. */
import type { NetworkConfig } from '../../../config/network-config.ts';
import {
  FORWARDED_PORTS_MAX,
  isRemapped,
  isSameRange,
  mappingText,
  type PortMapping,
  rangesOverlap,
  rangeText,
  targetRange,
} from '../../../config/ports.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import type { CommandOf } from '../command.ts';
import type { NodeId } from '../members/node-id.ts';
import { pruned, unsupportedBy } from '../networks/network-commands.ts';
import { type ClusterState, notAMember, type Outcome } from '../state.ts';
import { isEntry, isTarget, type Publication } from './forwarded-ports.ts';

/** Adds all ports or none. A port that exists gets the new hosts and target port. */
export function addPorts(state: ClusterState, command: Omit<CommandOf<'port-add'>, 'time'>): Outcome {
  const { ports: added, on, to } = command;
  const unsupported = portsUnsupportedBy(state.config, 'Change that with "tsflannel config set".');
  if (unsupported !== null) return unsupported;
  const named = on === 'all' ? to : [...on, ...to];
  const unknown = named.find((host) => !state.members.has(host));
  if (unknown !== undefined) return notAMember(state, unknown);
  const remapped = added.find(isRemapped);
  if (remapped !== undefined && to.some((host) => isEntry(command, host))) return remappedOnTarget(remapped);

  const ports = state.ports.filter((old) => !added.some((mapping) => isSameRange(mapping, old)));
  for (const mapping of added) {
    const other = ports.find((each) => rangesOverlap(each, mapping));
    if (other !== undefined) return overlap(mapping, other);
    ports.push({ ...mapping, on, to });
  }
  if (ports.length > FORWARDED_PORTS_MAX) return tooManyPorts();
  ports.sort((a, b) => a.first - b.first || (a.protocol < b.protocol ? -1 : 1));
  return changed({ ...state, ports });
}

export function removePorts(state: ClusterState, command: CommandOf<'port-remove'>): Outcome {
  const ports = state.ports.filter((old) => !command.ports.some((range) => isSameRange(range, old)));
  return changed({ ...state, ports });
}

export function setPublications(state: ClusterState, command: CommandOf<'set-publications'>): Outcome {
  const { nodeId, publications } = command;
  if (!state.members.has(nodeId)) return notAMember(state, nodeId);
  return changed({ ...state, publications: new Map(state.publications).set(nodeId, publications) });
}

/**
 * The forwarded ports with `host` removed from their entry hosts and target hosts. A port stays when its last
 * such host leaves, so that `port ls` says why it is not served.
 */
export function portsWithout({ ports }: ClusterState, host: NodeId): ClusterState['ports'] {
  const without = (hosts: readonly NodeId[]): readonly NodeId[] => hosts.filter((each) => each !== host);
  return ports.map((port) => ({
    ...port,
    on: port.on === 'all' ? port.on : without(port.on),
    to: without(port.to),
  }));
}

/**
 * Filters a host's reports about published ports: keeps one for each port that is forwarded to that host.
 * Returns the same array if none is dropped.
 */
export function allowedPublications(
  { ports }: ClusterState,
  host: NodeId,
  all: readonly Publication[],
): readonly Publication[] {
  const awaited = new Set(
    ports
      .filter((port) => isTarget(port, host))
      .map(targetRange)
      .map(rangeText),
  );
  const allowed = all.filter(({ port }) => awaited.delete(port));
  return allowed.length === all.length ? all : allowed;
}

/** The error for a new configuration that cannot carry the existing forwarded ports; otherwise null. */
export function conflictWithPorts({ ports }: ClusterState, config: NetworkConfig): UserError | null {
  return ports.length === 0
    ? null
    : portsUnsupportedBy(config, 'Remove them first with "tsflannel port rm".');
}

function changed(state: ClusterState): Outcome {
  const publications = pruned(state.publications, (host, all) => allowedPublications(state, host, all));
  return { state: { ...state, publications }, result: { kind: 'ports-set' } };
}

function portsUnsupportedBy(config: NetworkConfig, fix: string): UserError | null {
  const reason = unsupportedBy(config);
  if (reason === null) return null;
  return userError(
    'ports-unsupported',
    EXIT.conflict,
    `The configuration cannot carry forwarded ports: ${reason}.`,
    fix,
  );
}

function remappedOnTarget(mapping: PortMapping): UserError {
  return userError(
    'port-remapped-on-target',
    EXIT.usage,
    `Cannot forward ${mappingText(mapping)}: a host is in both --on and --to, and so cannot change the port's number.`,
    `Publish the container on port ${mapping.first} and forward ${rangeText(mapping)}, or leave the target hosts out of --on.`,
  );
}

function overlap(mapping: PortMapping, other: PortMapping): UserError {
  return userError(
    'port-overlap',
    EXIT.conflict,
    `Port ${mappingText(mapping)} overlaps ${mappingText(other)}.`,
    `Choose other ports. If ${rangeText(other)} is forwarded already, "tsflannel port rm ${rangeText(other)}" frees it.`,
  );
}

function tooManyPorts(): UserError {
  return userError(
    'too-many-ports',
    EXIT.conflict,
    `Port limit reached (${FORWARDED_PORTS_MAX} forwarded ports or ranges).`,
    'Combine ports into a range such as 8000-8100, or remove some with "tsflannel port rm".',
  );
}
