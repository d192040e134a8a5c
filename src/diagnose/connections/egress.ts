/** Joins what `--egress` has denied on all hosts, and relates it to connections. Pure. */
import type { Applications, Connection, EgressDenial } from '../../api/applications.ts';
import { egressCause } from '../../api/denials.ts';
import type { Conclusion } from '../../api/why.ts';
import { isRemoved, type NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { isRecorded } from '../../services/policy/egress/project-bridges.ts';

/**
 * Merges equal denials and lists the latest first. Packet counts are summed: only the client's host counts a packet,
 * so none is counted twice.
 */
export function mergeEgressDenials(reported: readonly EgressDenial[]): readonly EgressDenial[] {
  const latestFirst = reported.toSorted((a, b) => a.ageSeconds - b.ageSeconds);
  const keyOf = ({ network, project, client, to, protocol, port }: EgressDenial): string =>
    `${network} ${project} ${client} ${to} ${protocol} ${port}`;
  return [...groupBy(latestFirst, keyOf).values()].map((same) => ({
    ...same[0],
    ...(same.some(({ toContainer }) => toContainer) && { toContainer: true }),
    packets: same.reduce((sum, { packets }) => sum + packets, 0),
  }));
}

export function exceptionsFor(
  denials: readonly EgressDenial[],
  networks: readonly NamedNetwork[],
): NonNullable<Applications['egressExceptions']> {
  const names = new Set(denials.map(({ network }) => network));
  return networks
    .filter((network) => names.has(network.name) && !isRemoved(network))
    .map(({ name, allowTo = [] }) => ({ network: name, allowTo }));
}

/** The cause of a drop by `--egress internet`; null for any other connection. `denials` are those of the client's host. */
export function explainEgress(
  { client, server, outcome, port }: Connection,
  networks: readonly NamedNetwork[],
  denials: readonly EgressDenial[] = [],
): Conclusion | null {
  const from = client.address;
  const to = server.address;
  if (outcome !== 'dropped' || from === null || to === null) return null;
  const limited = networks.filter((network) => network.egress === 'internet' && !isRemoved(network));
  const denial = denials.find((each) => each.from === from && each.to === to && each.port === port);
  // The destination is a container, so the cause is the lack of a common network. An egress exception would not help.
  if (denial?.toContainer) return null;
  const denying = limited.find(({ name }) => name === denial?.network);
  if (denial && denying) return egressCause(denying, { project: denial.project, to, port });

  // No recorded denial matches, so blame the client's network only if it does not record denials. If it does, an
  // exception has permitted the connection since the drop.
  const network = limited.find(({ range }) => cidrContains(range, from));
  if (network === undefined || network.internal || isRecorded(network) || server.kind === 'container')
    return null;
  return egressCause(network, { project: null, to, port });
}
