/**
 * `port ls` and `why HOST:PORT`. Each entry host (one that accepts a forwarded port's connections) reports the port's
 * state itself, because only it knows which target hosts it reaches.
 */
import type { LastRole, PortDetails, PortExamination, PortVerdict } from '../../../api/ports.ts';
import type { Params } from '../../../api/protocol.ts';
import type { QueryOf, ResponseTo } from '../../../cluster/rpc/queries/registry.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import { memberToChange } from '../../../cluster/state/members/member-match.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { type ForwardedPort, isEntry, isTarget } from '../../../cluster/state/ports/forwarded-ports.ts';
import type { ClusterState } from '../../../cluster/state/state.ts';
import { DOMAIN } from '../../../config/domain.ts';
import { mappingText, rangesOverlap, singlePort } from '../../../config/ports.ts';
import { orThrow } from '../../../lib/errors.ts';
import { ipFamily, parseIp } from '../../../lib/net/ip.ts';
import { hostNames } from '../../../services/catalog/name-grammar.ts';
import { unknownVerdict } from '../../../services/ports/verdicts.ts';
import { localState, nodeRef } from '../../cluster/local-state.ts';
import { type QueryFailure, queryAll, queryHost } from '../../cluster/queries/query-host.ts';
import type { Operation } from '../operation.ts';
import { hasAddress } from './port-probes.ts';

interface Report {
  readonly member: Member;
  /** The host's response; undefined if it gave none. */
  readonly response: ResponseTo<'ports'> | undefined;
  readonly failure: QueryFailure | null;
}

/** Queries the chosen hosts for their ports. Each responds once it has applied the Raft log as far as this host has. */
export async function gatherReports(
  { agent, replica, signal }: Operation,
  isChosen: (member: Member) => boolean,
  examined: Pick<QueryOf<'ports'>, 'connectTo' | 'at'> = {},
): Promise<readonly Report[]> {
  const { members, index } = localState(replica);
  const query = { method: 'ports', index, ...examined } as const;
  return await queryAll(agent.cluster, [...members.values()].filter(isChosen), async (member) => {
    const { response, failure } = await queryHost(agent.cluster, member.nodeId, query, signal);
    return { member, response, failure };
  });
}

export async function describePorts(
  operation: Operation,
  ports: readonly ForwardedPort[] = localState(operation.replica).ports,
): Promise<readonly PortDetails[]> {
  const reports = await gatherReports(operation, ({ nodeId }) => ports.some((port) => isEntry(port, nodeId)));
  return ports.map((port) => ({
    port: mappingText(port),
    onAll: port.on === 'all',
    to: port.to.map((host) => nodeRef(operation.replica, host).name).sort(),
    entries: reports
      .filter(({ member }) => isEntry(port, member.nodeId))
      .map((report) => ({ name: report.member.name, ...verdictOf(port, report) })),
  }));
}

/** Has an entry host examine a forwarded port. Null unless `host` is a name or an IPv4 address of an entry host of that port. */
export async function examinePort(
  operation: Operation<'network'>,
  { host, protocol, port: number }: Params<'portWhy'>,
): Promise<PortExamination | null> {
  const port = localState(operation.replica).ports.find((each) =>
    rangesOverlap(each, singlePort(protocol, number)),
  );
  if (port === undefined) return null;
  const report = await reportOfEntry(operation, port, host, protocol === 'tcp' ? { connectTo: number } : {});
  if (report === undefined) return null;
  return {
    entry: report.member.name,
    status: { port: mappingText(port), ...verdictOf(port, report) },
    connection: report.response?.connection ?? null,
    targetConnections: report.response?.targetConnections ?? [],
  };
}

/**
 * The report of the entry host that `host` names. Member records have only some of a host's addresses, so for an
 * unrecorded address the entry hosts are asked whether they have it.
 */
async function reportOfEntry(
  operation: Operation<'network'>,
  port: ForwardedPort,
  host: string,
  examined: Pick<QueryOf<'ports'>, 'connectTo'>,
): Promise<Report | undefined> {
  const { agent } = operation;
  const isNamed = (member: Member): boolean =>
    isEntry(port, member.nodeId) && spellingsOf(member).includes(host);
  const [named] = await gatherReports(operation, isNamed, examined);
  const at = parseIp(host);
  if (named !== undefined || at === undefined || ipFamily(at) !== 4) return named;

  // Many hosts may share an address, such as 172.17.0.1. If this host has the address, it means this host. Otherwise
  // exactly one entry host must have it.
  const isOwn = await hasAddress(agent.network, at);
  const mayHaveIt = ({ nodeId }: Member): boolean =>
    isEntry(port, nodeId) && isOwn === (nodeId === agent.cluster.nodeId);
  const reports = await gatherReports(operation, mayHaveIt, { ...examined, at });
  const owners = reports.filter(({ response }) => response?.hasAddress);
  return owners.length === 1 ? owners[0] : undefined;
}

/** The forwarded ports for which `node` is the last entry or target host. Throws TsflannelError unless it is a member. */
export function lastRolesOf(state: ClusterState, node: string): readonly LastRole[] {
  return lastRolesOfAll(state, [orThrow(memberToChange(state, node)).member.nodeId]);
}

/** Like `lastRolesOf`, for several hosts that are removed together. */
export function lastRolesOfAll(state: ClusterState, leaving: readonly NodeId[]): readonly LastRole[] {
  const staying = [...state.members.keys()].filter((host) => !leaving.includes(host));
  return state.ports.flatMap((port): readonly LastRole[] => {
    const isLast = (hasRole: typeof isEntry): boolean =>
      leaving.some((host) => hasRole(port, host)) && !staying.some((host) => hasRole(port, host));
    if (isLast(isEntry)) return [{ port: mappingText(port), role: 'entry' }];
    return isLast(isTarget) ? [{ port: mappingText(port), role: 'target' }] : [];
  });
}

function spellingsOf({ name, address, localAddress, dnsName }: Member): readonly (string | undefined)[] {
  const names = hostNames(name).flatMap((each) => [each, `${each}.${DOMAIN}`]);
  return [name.toLowerCase(), ...names, address, localAddress, dnsName?.toLowerCase()];
}

function verdictOf(port: ForwardedPort, { member, response, failure }: Report): PortVerdict {
  if (failure === 'refused') return unknownVerdict(`The agent on ${member.name} cannot report its ports.`);
  if (response === undefined) return unknownVerdict(`The agent on ${member.name} is not responding.`);
  const status = response.ports.find((each) => each.port === mappingText(port) && each.state !== 'target');
  if (status === undefined) return unknownVerdict(`Host ${member.name} has not applied the port yet.`);
  const { state, reason, fix, targets } = status;
  return { state, reason, fix, targets };
}
