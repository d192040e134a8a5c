/** Merges all hosts' reports of packets that a network policy denied, and relates them to connections. Pure. */

import {
  type Connection,
  type ConnectionEnd,
  type Denial,
  type EgressDenial,
  FAILURE_SECONDS,
} from '../../api/applications.ts';
import { denialCause } from '../../api/denials.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { identityName } from '../../services/catalog/permissions.ts';
import type { ContainerIndex } from './container-index.ts';

/**
 * Merges equal denials, the latest first. The packet count is the maximum instead of the sum, because the client's
 * and the server's host count the same packets if a policy only audits.
 */
export function mergeDenials(reported: readonly Denial[]): readonly Denial[] {
  const latestFirst = reported.toSorted((a, b) => a.ageSeconds - b.ageSeconds);
  const keyOf = ({ network, client, server, protocol, port }: Denial): string =>
    `${network} ${client} ${server} ${protocol} ${port}`;
  return [...groupBy(latestFirst, keyOf).values()].map((same) => ({
    ...same[0],
    packets: Math.max(...same.map(({ packets }) => packets)),
  }));
}

/** The attempts that a policy dropped recently, as connections. Conntrack has no entries for them. */
export function deniedConnections(denials: readonly Denial[], index: ContainerIndex): readonly Connection[] {
  const endAt = (address: Ip): ConnectionEnd => {
    const [container] = index.find(address);
    return { kind: 'container', node: container?.node ?? null, name: container?.name ?? null, address };
  };
  return denials
    .filter(({ enforced, ageSeconds }) => enforced && ageSeconds < FAILURE_SECONDS)
    .map((denial) => ({
      client: endAt(denial.from),
      server: endAt(denial.to),
      protocol: denial.protocol,
      port: denial.port,
      publishedPort: null,
      outcome: 'dropped',
      count: denial.packets,
      ageSeconds: denial.ageSeconds,
      cause: denialCause(denial),
    }));
}

/**
 * Leaves out the established connections that are denied by now. The firewall drops their packets, but conntrack still
 * lists them. Names are compared too, because a denial's addresses may belong to other containers by now.
 */
export function withoutEnded(
  connections: readonly Connection[],
  denials: readonly (Denial | EgressDenial)[],
  index: Pick<ContainerIndex, 'on'>,
): readonly Connection[] {
  const inForce = denials.filter((denial) => denial.enforced && !('unconfirmedBy' in denial));
  const byTraffic = groupBy(inForce, ({ from, to, protocol, port }) => `${from} ${to} ${protocol} ${port}`);
  const nameOf = ({ node, address }: ConnectionEnd): string | null => {
    const container = node && address && index.on(node.id, address);
    return container ? identityName(container) : null;
  };
  const isDenied = ({ client, server, protocol, port }: Connection): boolean => {
    const same = byTraffic.get(`${client.address} ${server.address} ${protocol} ${port}`) ?? [];
    return same.some(
      (denial) =>
        denial.client === nameOf(client) && (!('server' in denial) || denial.server === nameOf(server)),
    );
  };
  return connections.filter((one) => one.outcome !== 'established' || !isDenied(one));
}
