/**
 * Works out how a container resolves a name, in the order of its C library: the hosts file, and then the first server
 * in resolv.conf. That server is usually the runtime's, which forwards queries for names that it does not know. Pure.
 */
import { NETWORK_CAUSES } from '../../api/problems/network-conclusions.ts';
import { SENDER_CAUSES, SENDER_INCONCLUSIVE } from '../../api/problems/sender-conclusions.ts';
import { type Conclusion, LOOKUP_ADDRESSES_MAX, type Lookup, NO_ADDRESS } from '../../api/why.ts';
import { DOMAIN, dnsAddressOf } from '../../config/domain.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily, isLoopback, parseIp, toIp } from '../../lib/net/ip.ts';
import { isInDomain } from '../../services/catalog/name-grammar.ts';
import { shadowedHolder } from '../topology/name-clashes.ts';
import type { HostState, Query, Sender } from './observations.ts';
import { domainsTriedFirst } from './resolv-conf.ts';
import { lostNetwork } from './sender-faults.ts';
import { hasAddress, isStranded, routeOf, usesOwnDevice } from './sender-route.ts';

export interface Resolution {
  readonly lookup: Lookup;
  /** Why no address is examined; null if the name resolves, or is merely unknown. */
  readonly obstacle: Conclusion | null;
}

type Host = Pick<HostState, 'addresses' | 'filtersBridges'>;

export const DOCKER_DNS: Ip = toIp('127.0.0.11');
/** The search domain for which Podman's DNS server responds as for the bare name. */
const PODMAN_DOMAIN = 'dns.podman';
/** Where queries go if resolv.conf names no server. */
const DEFAULT_SERVER: Ip = toIp('127.0.0.1');
/** A word of a hosts file. Only ASCII white space separates words. */
const WORD: RegExp = /[^ \t\r\v\f]+/g;
const NOTHING: Lookup = { resolver: 'cluster', addresses: [] };
const UNKNOWN: Lookup = { resolver: 'unknown', addresses: [] };

export function resolve(host: Host, sender: Sender, query: Query, family: Family): Resolution {
  const { name } = query;
  if (isStranded(sender)) return { lookup: NOTHING, obstacle: lostNetwork(sender, null) };
  const listed = hostsFileAddresses(sender, name);
  if (listed.length > 0) return fromHostsFile(sender, name, listed, family);

  const resolution = fromServers(host, sender, query, family);
  if (resolution.lookup.addresses.length === 0) return resolution;
  const needsUdp = resolution.lookup.resolver === 'cluster';
  if (needsUdp && sender.resolvConf?.usesTcp)
    return { lookup: UNKNOWN, obstacle: SENDER_INCONCLUSIVE.dnsOverTcp(sender.container.name, name) };
  const { fault, isAlpine } = sender.search ?? {};
  if (fault !== undefined && (isAlpine || fault.cause === 'unreachable'))
    return { lookup: NOTHING, obstacle: SENDER_CAUSES.searchFails(sender.container.name, name, fault) };
  const inconclusive = unclearResolvConf(host, sender, query);
  if (inconclusive !== null) return { lookup: UNKNOWN, obstacle: inconclusive };
  // After a search domain fails, glibc still queries the name itself. The fault is reported all the same, because any
  // image may hold a program that uses musl, which gives up.
  return fault === undefined
    ? resolution
    : { ...resolution, lookup: { ...resolution.lookup, searchFault: fault } };
}

export function hostsFileAddresses({ hostsFile }: Sender, name: string): readonly Ip[] {
  const addresses = new Set<Ip>();
  for (const line of hostsFile?.toLowerCase().split('\n') ?? []) {
    const [first = '', ...names] = line.replace(/#.*/s, '').match(WORD) ?? [];
    const address = names.includes(name) ? parseIp(first) : undefined;
    if (address !== undefined) addresses.add(address);
  }
  return [...addresses];
}

/**
 * The DNS servers that get the queries which the runtime does not resolve itself; empty if the runtime forwards them
 * to the host's servers.
 */
export function upstreamServers(host: Host, sender: Sender): readonly Ip[] {
  if (asksRuntime(host, sender)) return sender.dnsServers;
  return sender.resolvConf?.nameservers.length ? sender.resolvConf.nameservers : [DEFAULT_SERVER];
}

/** The resolution of a name that the hosts file lists. An entry of either family ends the search. */
function fromHostsFile(sender: Sender, name: string, listed: readonly Ip[], family: Family): Resolution {
  const preferred = usable(listed, family);
  const addresses = preferred.length > 0 ? preferred : listed.slice(0, LOOKUP_ADDRESSES_MAX);
  const itself = addresses.find((ip) => isLoopback(ip) || ip === NO_ADDRESS);
  const hiddenNeighbour = neighbourHiddenBy(sender, name, listed);
  return {
    lookup: {
      resolver: 'runtime',
      addresses,
      isFromHostsFile: true,
      ...(hiddenNeighbour && { hiddenNeighbour }),
    },
    obstacle:
      itself === undefined ? null : SENDER_INCONCLUSIVE.nameIsItself(sender.container.name, name, itself),
  };
}

/**
 * The name of a neighbouring container that the hosts file's entry for `name` hides; undefined if no neighbour has
 * that name, or if the entry points to such a neighbour or to the sender.
 */
function neighbourHiddenBy(
  { topology, container }: Sender,
  name: string,
  listed: readonly Ip[],
): string | undefined {
  const holders = topology.holdersOf(container, name).map((endpoint) => endpoint.container);
  const ownId = container.networkOwner ?? container.id;
  const reachedIds = listed.map((ip) => (isLoopback(ip) ? ownId : topology.endpointAt(ip)?.container.id));
  // The runtime itself writes entries for the sender's own names.
  const isIntended = reachedIds.includes(ownId) || holders.some(({ id }) => reachedIds.includes(id));
  return isIntended ? undefined : holders[0]?.name;
}

function fromServers(host: Host, sender: Sender, query: Query, family: Family): Resolution {
  if (query.isFromHost) {
    if (query.dnsOff !== null) return { lookup: { ...NOTHING, isDnsOff: true }, obstacle: query.dnsOff };
    return { lookup: { resolver: 'cluster', addresses: usable(query.addresses, family) }, obstacle: null };
  }
  const { topology, container } = sender;
  const neighbours = topology.resolve(container, query.name).flatMap(({ addresses }) => addresses);
  if (neighbours.length === 0 || !asksRuntime(host, sender))
    return beyondRuntime(host, sender, { ...query, addresses: usable(query.addresses, family) });
  const own = shadowedHolder(topology, container, query.name);
  const shadowed = own && { shadowed: { container: own.container.name, network: own.network.name } };
  return {
    lookup: { resolver: 'runtime', addresses: usable(neighbours, family), ...shadowed },
    obstacle: null,
  };
}

/** The conclusion if resolv.conf may keep the sender from querying its server for the name as given; otherwise null. */
function unclearResolvConf(host: Host, sender: Sender, query: Query): Conclusion | null {
  const { topology, container, resolvConf } = sender;
  if (resolvConf === null) return null;
  if (resolvConf.isIrregular) return SENDER_INCONCLUSIVE.irregularResolvConf(container.name);
  // The agent's check of the host's search domains applies only to containers that do not use Docker's DNS server.
  // For those that do, Docker sets ndots:0.
  const harmless = topology.isDocker && asksRuntime(host, sender) ? [] : query.harmlessDomains;
  const domain = domainsTriedFirst(resolvConf, query.name).find(
    (each) => each !== DOMAIN && each !== PODMAN_DOMAIN && !harmless.includes(each),
  );
  return domain === undefined ? null : SENDER_INCONCLUSIVE.searchesFirst(container.name, query.name, domain);
}

function beyondRuntime(host: Host, sender: Sender, query: Query): Resolution {
  const { topology, container, resolvConf } = sender;
  const { name, addresses, dnsOff, obstacle } = query;
  // The agent gets only the queries that Docker forwards.
  if (addresses.length > 0 && resolvConf?.lacksUpstream && hasOnlyDockerDns(host, sender))
    return { lookup: NOTHING, obstacle: missingUpstream(sender, name) };

  const [server] = upstreamServers(host, sender);
  const isNeighbour = topology.resolve(container, name).length > 0;
  // musl queries all servers at once, and takes the first response.
  const mayAskRuntime =
    isNeighbour && resolvConf?.nameservers.some((each) => isRuntimeServer(host, sender, each));
  const isKnown = isNeighbour || addresses.length > 0;
  if (mayAskRuntime || (isKnown && !passesAgent(host, sender, server, name))) {
    const inconclusive = SENDER_INCONCLUSIVE.ownResolver(
      container.name,
      name,
      server && describeServer(sender, server),
    );
    return { lookup: UNKNOWN, obstacle: inconclusive };
  }
  if (addresses.length > 0) return { lookup: { resolver: 'cluster', addresses }, obstacle: null };

  const lookup = topology.uninspectedNeighbours(container).length === 0 ? NOTHING : UNKNOWN;
  if (dnsOff !== null && !isNeighbour) return { lookup: { ...lookup, isDnsOff: true }, obstacle: dnsOff };

  const skipsRuntime =
    server !== undefined && !asksRuntime(host, sender) && topology.hasRuntimeDns(container);
  if (skipsRuntime && (isNeighbour || obstacle !== null))
    return {
      lookup: isNeighbour ? { ...NOTHING, skipsRuntime } : NOTHING,
      obstacle: SENDER_CAUSES.rewrittenResolvConf(container.name, name, server),
    };
  return { lookup, obstacle: obstacleOf(sender, query) };
}

/**
 * Whether Docker's DNS server is the sender's only one. If there are more, the sender's C library tries the next
 * server when Docker's fails.
 */
function hasOnlyDockerDns(host: Host, sender: Sender): boolean {
  return sender.topology.isDocker && asksRuntime(host, sender) && sender.resolvConf?.nameservers.length === 1;
}

function missingUpstream({ topology, container }: Sender, name: string): Conclusion {
  const owner = topology.endpointsOf(container)[0]?.container ?? container;
  return SENDER_CAUSES.noUpstream(container.name, owner.name, name);
}

function obstacleOf({ container }: Sender, { name, obstacle }: Query): Conclusion | null {
  const unresolved = NETWORK_CAUSES.unresolved(container.name, name, null);
  return obstacle && { ...unresolved, text: obstacle.text, fix: obstacle.fix };
}

function asksRuntime(host: Host, sender: Sender): boolean {
  if (sender.resolvConf === null) return true;
  const [first] = sender.resolvConf.nameservers;
  return first !== undefined && isRuntimeServer(host, sender, first);
}

/**
 * Whether `server` is the runtime's DNS server. Only user-defined networks have one, and Podman's listens on
 * the host's address in each.
 */
function isRuntimeServer(host: Host, { topology, container }: Sender, server: Ip): boolean {
  if (!topology.hasRuntimeDns(container)) return false;
  if (topology.isDocker) return server === DOCKER_DNS;
  return hasAddress(host, server) && topology.routeTo(container, server)?.isOnLink === true;
}

/** Whether a query to `server` reaches the agent's DNS, through the rules of src/services/dns/intercept/ruleset.ts. */
function passesAgent(host: Host, sender: Sender, server: Ip | undefined, name: string): boolean {
  if (server === undefined) return !usesOwnDevice(sender);
  const route = isLoopback(server) ? 'custom' : routeOf(host, sender, server);
  // A query to its own address never leaves the container.
  if (typeof route === 'string' || route.source === server) return false;
  const { kind, named, network } = route.endpoint;
  // The rules leave out Docker's own internal networks, because the agent would be a way out of them.
  if (sender.topology.isDocker && kind === 'local' && network.internal) return false;
  if (!route.isOnLink || hasAddress(host, server)) return true;
  if (named?.internal && server === dnsAddressOf(named.range)) return true;
  const isOnBridge = network.device !== null && sender.topology.endpointAt(server) !== undefined;
  if (isOnBridge && !host.filtersBridges) return false;
  return named === null || cidrContains(named.slice, server) ? isOnBridge : isInDomain(name);
}

function describeServer({ topology }: Sender, server: Ip): string {
  const holder = topology.endpointAt(server)?.container.name;
  return holder === undefined ? server : `${holder} (${server})`;
}

function usable(addresses: readonly Ip[], family: Family): readonly Ip[] {
  return addresses.filter((ip) => ipFamily(ip) === family).slice(0, LOOKUP_ADDRESSES_MAX);
}
