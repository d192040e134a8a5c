/** `port ls` and `why HOST:PORT`. Each entry gives its own verdict, because only it knows which targets it reaches. */
import type { PortDetails, PortExamination, PortVerdict } from '../../../api/ports.ts';
import type { Params } from '../../../api/protocol.ts';
import type { ResponseTo } from '../../../cluster/queries/registry.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import { type ForwardedPort, isEntry } from '../../../cluster/state/ports/forwarded-ports.ts';
import { DOMAIN } from '../../../config/domain.ts';
import { mappingText, rangesOverlap, singlePort } from '../../../config/ports.ts';
import { hostNames } from '../../../services/catalog/name-grammar.ts';
import { unknownVerdict } from '../../../services/ports/verdicts.ts';
import { localState, nodeRef, type Operation } from '../operation.ts';
import { queryAll, queryHost } from '../queries/query-host.ts';

interface Report {
  readonly member: Member;
  /** Undefined if the host gave none. */
  readonly response: ResponseTo<'ports'> | undefined;
}

/** Each of the chosen hosts responds once it has applied this host's log. */
export async function gatherReports(
  { agent, replica, signal }: Operation,
  isChosen: (member: Member) => boolean,
  connectTo?: number,
): Promise<readonly Report[]> {
  const { members, index } = localState(replica);
  const query = { method: 'ports', index, ...(connectTo && { connectTo }) } as const;
  return await queryAll(agent, [...members.values()].filter(isChosen), async (member) => {
    const { response } = await queryHost(agent, member.nodeId, query, signal);
    return { member, response };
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

/** Null unless `host` is the name or address of an entry of that port. */
export async function examinePort(
  operation: Operation,
  { host, protocol, port: number }: Params<'portWhy'>,
): Promise<PortExamination | null> {
  const port = localState(operation.replica).ports.find((each) =>
    rangesOverlap(each, singlePort(protocol, number)),
  );
  if (port === undefined) return null;
  const isMeant = (member: Member): boolean =>
    isEntry(port, member.nodeId) && spellingsOf(member).includes(host);
  const [report] = await gatherReports(operation, isMeant, protocol === 'tcp' ? number : undefined);
  if (report === undefined) return null;
  return {
    entry: report.member.name,
    status: { port: mappingText(port), ...verdictOf(port, report) },
    connection: report.response?.connection ?? null,
  };
}

function spellingsOf({ name, address, localAddress, dnsName }: Member): readonly (string | undefined)[] {
  const names = hostNames(name).flatMap((each) => [each, `${each}.${DOMAIN}`]);
  return [name.toLowerCase(), ...names, address, localAddress, dnsName?.toLowerCase()];
}

function verdictOf(port: ForwardedPort, { member, response }: Report): PortVerdict {
  if (response === undefined) return unknownVerdict(`The agent on ${member.name} is not responding.`);
  const status = response.ports.find((each) => each.port === mappingText(port) && each.state !== 'target');
  if (status === undefined) return unknownVerdict(`Host ${member.name} has not applied the port yet.`);
  const { state, reason, fix, targets } = status;
  return { state, reason, fix, targets };
}
