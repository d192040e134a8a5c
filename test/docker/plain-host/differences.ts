/** How a member may differ from a plain Docker host. docs/reference/security.md shows the same table. */
import { isIPv6 } from 'node:net';
import type { ClientRole, Connection, Survey } from './site.ts';

export interface Difference {
  readonly client: string;
  readonly target: string;
  readonly onMember: 'open' | 'may be closed';
  readonly covers: (connection: Connection) => boolean;
}

const PRIVATE: readonly ClientRole[] = ['docker0', 'ordinary', 'internal'];

function toNamedContainer({ target }: Connection): boolean {
  return target.kind === 'container' && target.at === 'named';
}

function toSharedContainer({ target }: Connection): boolean {
  return target.kind === 'container' && target.at === 'shared';
}

export function isExternalToGateway({ client, target }: Connection): boolean {
  return client.role === 'LAN' && target.kind === 'published port' && target.at === 'shared';
}

export const DIFFERENCES: readonly Difference[] = [
  {
    client: 'other members, and their containers on the shared network',
    target: 'every port of a container on the shared network',
    onMember: 'open',
    covers: (each) => ['peer', "peer's shared"].includes(each.client.role) && toSharedContainer(each),
  },
  {
    client: "containers on another member's private bridges",
    target: 'the same, which Docker before 28 leaves partly open',
    onMember: 'may be closed',
    covers: (each) => each.client.role === "peer's private" && toSharedContainer(each),
  },
  {
    client: 'external hosts',
    target: "published ports at the shared network's gateway address",
    onMember: 'may be closed',
    covers: isExternalToGateway,
  },
  {
    client: 'other members, and their containers outside a named network',
    target: "that network's addresses, including its gateway",
    onMember: 'may be closed',
    covers: ({ client, target }) => client.role.startsWith('peer') && target.at === 'named',
  },
  {
    client: 'external hosts',
    target: "a container's own address on the cluster's networks, which Docker before 28 leaves partly open",
    onMember: 'may be closed',
    covers: (each) => each.client.role === 'LAN' && (toSharedContainer(each) || toNamedContainer(each)),
  },
  {
    client: "containers on this host's private bridges",
    target: "a container's IPv6 address on the shared network, which Docker without ip6tables leaves open",
    onMember: 'may be closed',
    covers: (each) =>
      PRIVATE.includes(each.client.role) && toSharedContainer(each) && isIPv6(each.target.address),
  },
];

export const OPENED: readonly Difference[] = DIFFERENCES.filter(({ onMember }) => onMember === 'open');
export const CLOSED: readonly Difference[] = DIFFERENCES.filter(({ onMember }) => onMember !== 'open');

/** The connections of `working` that `other` lacks, and that none of the differences covers. */
export function unexplained(
  working: Survey,
  other: Survey,
  intended: readonly Difference[],
): readonly string[] {
  return [...working]
    .filter(([name, connection]) => !other.has(name) && !intended.some(({ covers }) => covers(connection)))
    .map(([name]) => name)
    .sort();
}
