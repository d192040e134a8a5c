/** Finds the container, running or not, that a name or an address means, and says why a client cannot use it. Pure. */

import type { Applications, Connection, Container, ContainerNetwork } from '../../api/applications.ts';
import { addressesOf } from '../../api/connections.ts';
import { cause } from '../../api/problems/conclusions.ts';
import { containerFault } from '../../api/problems/container-conclusions.ts';
import { NETWORK_CAUSES } from '../../api/problems/network-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import { groupBy } from '../../lib/group-by.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { hostNames, normaliseName, parseName, type Reading } from '../../services/catalog/name-grammar.ts';

export class ContainerIndex {
  readonly #byKey: ReadonlyMap<string, readonly { readonly container: Container }[]>;
  readonly #unreachable: ReadonlySet<string>;

  constructor({ hosts, containers, removed = [] }: Pick<Applications, 'hosts' | 'containers' | 'removed'>) {
    const entries = [...containers, ...removed]
      .sort(byRecency)
      .flatMap((container) => keysOf(container).map((key) => ({ key, container })));
    this.#byKey = groupBy(entries, ({ key }) => key);
    this.#unreachable = new Set(hosts.flatMap(({ id, state }) => (state === 'unreachable' ? id : [])));
  }

  /** The container of one host with this name, or with this present or last address. */
  on(nodeId: string | undefined, key: string | null): Container | undefined {
    return this.#byKey.get(`${nodeId} ${key}`)?.[0]?.container;
  }

  /** The containers that have or had an address, or a name in any of its forms. Those of the client's networks and project come first. */
  find(text: string, client?: Container): readonly Container[] {
    const readings = parseName(normaliseName(text));
    const exact = readings.filter(({ scope }) => scope === 'anywhere').flatMap((each) => this.#meantBy(each));
    const found = new Set(exact.length > 0 ? exact : readings.flatMap((each) => this.#meantBy(each)));
    // On a named network, a stopped container leaves its name to a running one of any project.
    const nearness = (one: Container): number => {
      const kind = client && commonNetwork(one, client)?.kind;
      const hasClaim = one.project === client?.project && (kind !== 'named' || one.state !== 'stopped');
      return kind ? 1 + Number(hasClaim) : 0;
    };
    return [...found].sort((a, b) => nearness(b) - nearness(a) || byRecency(a, b));
  }

  #meantBy({ name, scope, qualifier }: Reading): readonly Container[] {
    const holders = this.#byKey.get(name)?.map(({ container }) => container) ?? [];
    return holders.filter((container) => qualifiersIn(container, scope).includes(qualifier));
  }

  /** Why a connection fails, as far as the containers at its ends tell. */
  explain({ client, server, service, outcome, port, publishedPort }: Connection): Conclusion | null {
    const [from, to] = [client, server].map(({ kind, node, name }) =>
      kind === 'container' ? this.on(node?.id, name) : undefined,
    );
    if (to === undefined) return service === undefined || server.node ? null : this.noReplica(service, from);
    const closed = `${to.name} on ${to.node.name} is running, but did not listen on TCP port ${port}.`;
    const fix = 'Check the port, and that the program listens on all addresses.';
    const fault = this.faultOf(to, publishedPort === null ? from : undefined);
    return fault ?? (outcome === 'refused' && !to.stale ? cause('port-closed', closed, fix) : null);
  }

  faultOf(server: Container, client?: Container): Conclusion | null {
    const { name, node, networks } = server;
    const source = client?.networks[0];
    const target = networks[0];
    const nameOf = ({ kind, name }: ContainerNetwork): string | null => (kind === 'shared' ? null : name);
    if (client && source && target && !commonNetwork(server, client))
      return NETWORK_CAUSES.isolated(client.name, nameOf(source), name, nameOf(target));
    const text = `${name} is on ${node.name}, which is not responding.`;
    const silent = cause('peer-silent', text, `Check that ${node.name} and its agent are running.`);
    return this.#unreachable.has(node.id) ? silent : containerFault(server);
  }

  /** The conclusion if a name has led to these addresses, and a container without that name has one now. */
  misdirection(name: string, addresses: readonly Ip[]): Conclusion | null {
    const meant = this.find(name);
    if (meant.length === 0) return null;
    for (const ip of addresses) {
      const holder = this.find(ip).find((one) => !one.stale && addressesOf(one).includes(ip));
      if (holder && !meant.includes(holder))
        return NETWORK_CAUSES.outdated(name, ip, holder.name, holder.node.name);
    }
    return null;
  }

  /** The conclusion for a service without a running container, with what became of the last one. */
  noReplica(service: string, client?: Container): Conclusion {
    const none = NETWORK_CAUSES.noReplica(service);
    const last = this.find(service, client).find(({ replicaOf }) => replicaOf === service);
    const fault = last && this.faultOf(last);
    return fault ? { ...none, text: `${none.text} ${fault.text}`, fix: fault.fix } : none;
  }
}

/** Running containers come first, and then those that ended last. */
function byRecency(a: Container, b: Container): number {
  const endOf = ({ state, endedAt }: Container): number =>
    state === 'running' || state === 'paused' ? Number.MAX_VALUE : Date.parse(endedAt ?? '') || 0;
  return endOf(b) - endOf(a);
}

function qualifiersIn(
  { node, project, networks }: Container,
  scope: Reading['scope'],
): readonly (string | null)[] {
  switch (scope) {
    case 'anywhere':
      return [''];
    case 'host':
      return hostNames(node.name);
    case 'project':
      return [project];
    case 'network':
      return networks.map(({ name }) => name.toLowerCase());
  }
}

/** The first network of `one` on which `other` is too. */
export function commonNetwork(one: Container, other: Container): ContainerNetwork | undefined {
  const isShared = ({ name, kind }: ContainerNetwork): boolean =>
    (kind !== 'local' || one.node.id === other.node.id) &&
    other.networks.some((each) => each.name === name && each.kind === kind);
  return one.networks.find(isShared);
}

function keysOf(container: Container): readonly string[] {
  const { node, name, service, replicaOf, networks, lastAddresses = [] } = container;
  const names = [name.toLowerCase(), service, replicaOf, ...networks.flatMap((each) => each.names)];
  // The addresses of local networks are unique only on their host.
  const onHost = [name, ...networks.flatMap(({ addresses }) => addresses), ...lastAddresses];
  const keys = [
    ...names,
    ...addressesOf(container),
    ...lastAddresses,
    ...onHost.map((key) => `${node.id} ${key}`),
  ];
  return [...new Set(keys)].filter((key) => typeof key === 'string');
}
