/**
 * Finds the containers whose DNS responses this host's firewall drops. The agent intercepts a query before conntrack
 * sees it, so the response leaves through OUTPUT untracked, and a rule that accepts established connections does not
 * match. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import { acceptAdvice, type OutgoingDrop } from '../../api/problems/closed-output.ts';
import type { Problem } from '../../api/status.ts';
import type { Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { type OutgoingPacket, outgoingDrops } from '../../dataplane/firewall/inspection/outgoing-drops.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { shortList } from '../../lib/errors.ts';
import { cidrBase, cidrContains } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip, ipAdd, ipFamily, isLoopback, parseIp } from '../../lib/net/ip.ts';
import { hex, MARKS } from '../../linux/firewall/marks.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { DNS_PORT } from './resolve/message.ts';

const CLIENT_PORT = 49_152;

type Client = Pick<LocalContainer, 'name' | 'isRunning' | 'addresses' | 'usesDockerDns' | 'dnsServers'>;
type Way = Pick<OutgoingPacket, 'src' | 'dst' | 'out'>;

export interface ResponseFacts {
  /** This host's firewall rules for an address family; null while they are unknown. */
  readonly rules: (family: Family) => Ruleset | null;
  readonly networks: readonly Pick<EngineNetwork, 'device' | 'subnets'>[];
  /** The resolvers of containers that have none of their own. */
  readonly resolvers: readonly Ip[];
  /** The address from which Docker forwards the containers' queries; null if it sends them from the containers. */
  readonly forwardedFrom: Ip | null;
  /** Whether the containers query their gateway, as with Podman. */
  readonly hasDnsOnBridges: boolean;
}

/** The problem for the containers whose DNS responses are dropped; null if no response is certain to be dropped. */
export function droppedResponses(clients: readonly Client[], facts: ResponseFacts): Problem | null {
  const ways = clients
    .filter(({ isRunning }) => isRunning)
    .flatMap((client) => waysOf(client, facts).map((way) => ({ name: client.name, way })));
  const affected = [...groupBy(ways, ({ way }) => `${way.src} ${way.out}`).values()]
    .map((same) => ({ names: same.map(({ name }) => name), drops: dropsOf(same[0].way, facts) }))
    .filter(({ drops }) => drops.length > 0);

  const drops = affected.flatMap(({ drops }) => drops);
  if (drops[0] === undefined) return null;

  const names = shortList([...new Set(affected.flatMap(({ names }) => names))].sort());
  return problem('names-unavailable', {
    reason: `a firewall rule (${drops[0].rule}) drops the agent's DNS responses to ${names}.`,
    advice: acceptAdvice(drops),
  });
}

/**
 * The source, destination and interface of a container's responses, for each family in which it has a resolver. That
 * resolver is their source.
 */
function waysOf({ addresses, usesDockerDns, dnsServers }: Client, facts: ResponseFacts): readonly Way[] {
  const [first] = addresses;
  if (first === undefined) return [];

  const [usual] = facts.resolvers;
  if (usesDockerDns && dnsServers.length === 0 && facts.forwardedFrom !== null) {
    const dst = usual !== undefined && isLoopback(usual) ? usual : facts.forwardedFrom;
    return usual !== undefined && ipFamily(usual) === ipFamily(dst) ? [{ src: usual, dst, out: 'lo' }] : [];
  }

  const configured =
    dnsServers.length > 0 ? dnsServers.flatMap((text) => parseIp(text) ?? []) : facts.resolvers;
  const servers = configured.filter((ip) => !isLoopback(ip));
  const ways = FAMILIES.flatMap((family) => {
    const address = addresses.find((ip) => ipFamily(ip) === family);
    const server = facts.hasDnsOnBridges ? null : servers.find((ip) => ipFamily(ip) === family);
    return address === undefined || server === undefined ? [] : wayOverBridge(address, server, facts);
  });
  return ways.length > 0 ? ways : wayOverBridge(first, null, facts);
}

/**
 * The way from a resolver to a container's address; none if its network is unknown. If `server` is null, the resolver
 * is the network's gateway.
 */
function wayOverBridge(dst: Ip, server: Ip | null, { networks }: ResponseFacts): readonly Way[] {
  const hasAddress = (subnet: EngineNetwork['subnets'][number]): boolean => cidrContains(subnet, dst);
  const network = networks.find(({ subnets }) => subnets.some(hasAddress));
  const subnet = network?.subnets.find(hasAddress);
  if (network === undefined || subnet === undefined) return [];
  return [{ src: server ?? ipAdd(cidrBase(subnet), 1), dst, out: network.device }];
}

function dropsOf(way: Way, facts: ResponseFacts): readonly OutgoingDrop[] {
  const rules = facts.rules(ipFamily(way.dst));
  if (rules === null) return [];

  const mark = MARKS.agentDns.value;
  const response: OutgoingPacket = {
    ...way,
    protocol: 'udp',
    sourcePort: DNS_PORT,
    port: CLIENT_PORT,
    state: 'untracked',
    mark,
    unsetMark: ~mark,
  };
  // The suggested accept rule matches the agent's firewall mark, so that it admits no other program's packets.
  const scope = { to: null, sourcePort: DNS_PORT, mark: hex(mark) };
  return outgoingDrops(rules, response, scope).filter(({ isCertain }) => isCertain);
}
