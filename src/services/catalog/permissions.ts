/**
 * Decides who may reach whom on a network with a policy. The kernel's rules, DNS and every explanation follow
 * from these grants and selectors. Pure.
 */
import type { Protocol } from '../../api/applications.ts';
import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import {
  DEFAULT_ENTRIES,
  EVERYBODY,
  type Grant,
  grantText,
  includesPort,
  isRelative,
  NO_ENTRY,
  parseGrant,
  type Restrictions,
} from '../../config/restrictions.ts';
import { cached, NONE } from '../../lib/collections/immutable.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { CatalogHost } from './catalog.ts';
import { type NetworkWithSlice, networkAt } from './container-networks.ts';

/** What a client sends. `port` is the server's, and null for a ping. */
export interface Traffic {
  readonly protocol: Protocol;
  readonly port: number | null;
}

export interface Attempt extends Traffic {
  readonly client: ContainerIdentity;
  readonly server: ContainerIdentity;
}

/**
 * The traffic of a ping. Any permission includes ping, so this also tests whether there is a permission at
 * all.
 */
export const PING: Traffic = { protocol: 'icmp', port: null };

/** Every selector that matches a container. */
export const selectorsOf: (identity: Omit<ContainerIdentity, 'address'>) => readonly string[] = cached(
  (identity) => {
    const { name, project, service } = identity;
    const selectors = [`/${name}`, EVERYBODY];
    if (project !== null) selectors.push(`${project}/*`);
    if (project !== null && service !== null) selectors.push(`${project}/${service}`);
    return selectors;
  },
);

/**
 * Who may connect to `server`: the clients in the network's allow-from list and in the container's own, and the other
 * replicas of its service.
 */
export function grantsOf(network: Restrictions, server: ContainerIdentity): readonly Grant[] {
  return [...networkGrants(network), ...ownGrants(server)];
}

export function networkGrants({ allowFrom = NONE }: Restrictions): readonly Grant[] {
  return parseAll(allowFrom);
}

export function isPermitted(network: Restrictions, { client, server, protocol, port }: Attempt): boolean {
  // Always permit a container to reach itself: its connection to its own service may be balanced back to it.
  if (client.address === server.address && client.name === server.name) return true;
  const selectors = selectorsOf(client);
  const covers = (grant: Grant): boolean =>
    grant.port === null ||
    protocol === 'icmp' ||
    (grant.port.protocol === protocol && includesPort(grant.port, port));
  return grantsOf(network, server).some((grant) => selectors.includes(grant.selector) && covers(grant));
}

const parseAll = cached((entries: readonly string[]) => entries.flatMap((entry) => parseGrant(entry) ?? []));

export const ownGrants: (server: ContainerIdentity) => readonly Grant[] = cached((server) => {
  const { project, service, allowFrom = DEFAULT_ENTRIES } = server;
  const grants = [...parseAll(allowFrom)];
  if (project === null) return grants.filter(({ selector }) => !isRelative(selector));
  if (service !== null && !allowFrom.includes('*')) grants.push({ selector: service, port: null });
  return grants.map(({ selector, port }) => ({
    selector: isRelative(selector) ? `${project}/${selector}` : selector,
    port,
  }));
});

/** The selector by which people know a container, and which also matches its replicas and successors. */
export function identityName({ name, project, service }: Omit<ContainerIdentity, 'address'>): string {
  return project === null || service === null ? `/${name}` : `${project}/${service}`;
}

/** The entries of a container's allow-from label; without the label, the entries that would have the same effect. */
export function entriesOf({ allowFrom, project }: ContainerIdentity): readonly string[] {
  return allowFrom ?? (project === null ? NONE : DEFAULT_ENTRIES);
}

/** The narrowest entry for the server's allow-from label that would permit a connection attempt. */
export function missingEntry({ client, server, protocol, port }: Attempt): string {
  const isSibling = client.project !== null && client.project === server.project;
  const short = isSibling && client.service?.toLowerCase() !== NO_ENTRY ? client.service : null;
  const selector = short ?? identityName(client);
  const hasPort = port !== null && (protocol === 'tcp' || protocol === 'udp');
  return grantText({ selector, port: hasPort ? { protocol, first: port, last: port } : null });
}

export function identityAt(hosts: readonly CatalogHost[], address: Ip): ContainerIdentity | undefined {
  for (const { identities } of hosts) {
    const identity = byAddress(identities).get(address);
    if (identity !== undefined) return identity;
  }
  return undefined;
}

const byAddress = cached(
  (identities: readonly ContainerIdentity[]) => new Map(identities.map((each) => [each.address, each])),
);

/** Whether the kernel drops traffic between two addresses of containers because of their network's policy. */
export function isDenied(
  hosts: readonly CatalogHost[],
  networks: readonly NetworkWithSlice[],
  { from, to, ...traffic }: Traffic & { readonly from: Ip; readonly to: Ip },
): boolean {
  const network = networkAt(networks, to);
  if (network?.policy !== 'enforce' || to === network.gateway) return false;
  const client = identityAt(hosts, from);
  const server = identityAt(hosts, to);
  return (
    client === undefined || server === undefined || !isPermitted(network, { client, server, ...traffic })
  );
}
