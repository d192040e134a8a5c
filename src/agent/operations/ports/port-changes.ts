/**
 * `port add` and `port rm`. Both change all their ports or none, and wait for the hosts that respond. An entry host
 * accepts a port's connections and forwards them to the target hosts.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Changed } from '../../../api/changed.ts';
import type { PortDetails } from '../../../api/ports.ts';
import type { Answer, Params } from '../../../api/protocol.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import { memberToChange } from '../../../cluster/state/members/member-match.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import {
  type ForwardedPort,
  involves,
  isEntry,
  isTarget,
  type PortHosts,
} from '../../../cluster/state/ports/forwarded-ports.ts';
import { addPorts } from '../../../cluster/state/ports/port-commands.ts';
import type { ClusterState } from '../../../cluster/state/state.ts';
import {
  isRemapped,
  isSameRange,
  mappingText,
  type PortMapping,
  type PortRange,
  parseMappings,
  rangesOverlap,
} from '../../../config/ports.ts';
import { EXIT, orThrow, TsflannelError } from '../../../lib/errors.ts';
import { queryAll, queryHost } from '../../cluster/queries/query-host.ts';
import { change, newestState, type Operation, stateAfterChange } from '../operation.ts';
import { describePorts, gatherReports } from './port-reports.ts';

export async function forwardPorts(
  operation: Operation,
  params: Params<'portAdd'>,
): Promise<readonly Changed<PortDetails>[]> {
  const ports = parseMappings(params.ports);
  const state = await newestState(operation);
  const hosts: PortHosts = {
    on: params.on === null ? 'all' : findHosts(state, params.on),
    to: findHosts(state, params.to),
  };
  const proposal = { kind: 'port-add', ports, ...hosts } as const;
  const trial = addPorts(state, proposal);
  if ('code' in trial) throw new TsflannelError(trial);
  const involved = [...state.members.values()].filter(({ nodeId }) => involves(hosts, nodeId));
  await queryAll(operation.agent.cluster, involved, (member) =>
    checkHost(operation, member, hosts, portsToCheck(state, ports, hosts, member)),
  );

  await change(operation, proposal, 'ports-set');
  await stateAfterChange(operation);
  // Wait first for the target hosts and the hosts of replaced ports, because the state that entry hosts report depends
  // on them.
  const replaced = state.ports.filter((old) => ports.some((port) => isSameRange(port, old)));
  await gatherReports(
    operation,
    ({ nodeId }) => isTarget(hosts, nodeId) || replaced.some((old) => involves(old, nodeId)),
  );
  const details = await describePorts(
    operation,
    ports.map((port) => ({ ...port, ...hosts })),
  );
  const withSameHosts = replaced.filter(({ on, to }) => isDeepStrictEqual({ on, to }, hosts));
  const unchanged = new Set(withSameHosts.map(mappingText));
  return details.map((each) => ({ ...each, changed: !unchanged.has(each.port) }));
}

export async function removeForwardedPorts(
  operation: Operation,
  params: Params<'portRemove'>,
): Promise<Answer<'portRemove'>> {
  const state = await newestState(operation);
  const ports = [...new Set(parseMappings(params.ports).map((mapping) => findPort(state, mapping)))];
  await change(operation, { kind: 'port-remove', ports: ports.map(rangeOf) }, 'ports-set');
  await stateAfterChange(operation);
  const removed = ports.map(mappingText);
  const reports = await gatherReports(operation, ({ nodeId }) =>
    ports.some((port) => involves(port, nodeId)),
  );
  const unconfirmed = reports.filter(
    ({ response }) => response?.ports.some(({ port }) => removed.includes(port)) ?? true,
  );
  return { removed, unconfirmed: unconfirmed.map(({ member }) => member.name) };
}

function findHosts(state: ClusterState, names: readonly string[]): readonly NodeId[] {
  return [...new Set(names.map((name) => orThrow(memberToChange(state, name)).member.nodeId))].sort();
}

function findPort({ ports }: ClusterState, mapping: PortMapping): ForwardedPort {
  const port = ports.find((each) => rangesOverlap(each, mapping));
  if (port && isSameRange(port, mapping) && (!isRemapped(mapping) || mapping.target === port.target))
    return port;
  const similar = port ?? ports.find(({ first }) => first === mapping.first);
  throw TsflannelError.of(
    'no-such-port',
    EXIT.failed,
    `Forwarded port ${mappingText(mapping)} not found.`,
    similar ? `Did you mean ${mappingText(similar)}?` : 'List the ports with "tsflannel port ls".',
  );
}

function rangeOf({ protocol, first, last }: PortRange): PortRange {
  return { protocol, first, last };
}

/**
 * The ports that a host would newly take over, which must be checked for conflicts with its own programs. A port that
 * changes from `--on all` to named hosts counts as new, because under `--on all` a host's programs keep their ports.
 */
function portsToCheck(
  state: ClusterState,
  ports: readonly PortRange[],
  hosts: PortHosts,
  { nodeId }: Member,
): readonly PortRange[] {
  if (!isEntry(hosts, nodeId)) return [];
  const unchanged = state.ports.filter(
    (old) => isEntry(old, nodeId) && (old.on !== 'all' || hosts.on === 'all'),
  );
  return ports.filter((port) => !unchanged.some((old) => isSameRange(old, port))).map(rangeOf);
}

/** Throws TsflannelError if a host cannot be an entry or target host for these ports. */
async function checkHost(
  { agent, signal }: Operation,
  { nodeId, name }: Member,
  hosts: PortHosts,
  ports: readonly PortRange[],
): Promise<void> {
  const query = { method: 'port-check', ports, isTarget: isTarget(hosts, nodeId) } as const;
  const { response, failure } = await queryHost(agent.cluster, nodeId, query, signal);
  const mayLosePorts = ports.length > 0 && hosts.on !== 'all';
  if (failure !== null && mayLosePorts)
    throw TsflannelError.of(
      'port-unchecked',
      EXIT.failed,
      `Cannot check which ports ${name} uses, because its agent is not responding.`,
      'Start that agent, or leave the host out of --on.',
    );
  if (response?.uses)
    throw TsflannelError.of(
      'port-in-use',
      EXIT.conflict,
      `Cannot forward a port that is in use on ${name}: ${response.uses}.`,
      'Choose another port, as in 2222:22, or free it there. "ss -tulpn" names a program, and "iptables-save -t nat" or "nft list ruleset" shows a NAT rule.',
    );
  if (response?.obstacle)
    throw TsflannelError.of(
      'transit-in-use',
      EXIT.conflict,
      `Cannot create the tunnel for forwarded ports on ${name}: ${response.obstacle}.`,
      'Remove that, or choose another host.',
    );
}
