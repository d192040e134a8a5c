/**
 * Finds the containers whose DNS responses this host's firewall drops. The agent takes a query before conntrack
 * sees it, so its response leaves through OUTPUT untracked, and an accept for established connections misses it. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import { isFirewalldRule } from '../../api/problems/firewalld.ts';
import { iptablesPosition, keepAdvice, nftPosition } from '../../api/problems/rule-place.ts';
import type { Problem } from '../../api/status.ts';
import { type Drop, findDrops, type Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../dataplane/firewall/inspection/packet-match.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { shortList } from '../../lib/errors.ts';
import { cidrBase, cidrContains } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipAdd, ipFamily, isLoopback, parseIp } from '../../lib/net/ip.ts';
import { hex, MARKS } from '../../linux/firewall/marks.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { DNS_PORT } from './resolve/message.ts';

const CLIENT_PORT = 49_152;
const UFW_CHAIN = 'ufw-before-output';

type Client = Pick<LocalContainer, 'name' | 'isRunning' | 'addresses' | 'usesDockerDns' | 'dnsServers'>;
type Way = Pick<Packet, 'src' | 'dst' | 'out'>;

export interface ResponseFacts {
  /** Null while the rules are unknown. */
  readonly rules: (family: Family) => Ruleset | null;
  readonly networks: readonly Pick<EngineNetwork, 'device' | 'subnets'>[];
  /** The resolvers of containers that have none of their own. */
  readonly resolvers: readonly Ip[];
  /** The address from which Docker forwards their queries; null if it sends them from the containers. */
  readonly forwardedFrom: Ip | null;
  /** Whether the containers query their gateway, as with Podman. */
  readonly hasDnsOnBridges: boolean;
}

/** Null if no response is certain to be dropped. */
export function droppedResponses(clients: readonly Client[], facts: ResponseFacts): Problem | null {
  const ways = clients.flatMap((client) => {
    const way = client.isRunning ? wayOf(client, facts) : null;
    return way === null ? [] : { name: client.name, way };
  });
  const affected = [...groupBy(ways, ({ way }) => `${way.src} ${way.out}`).values()]
    .map((same) => ({ names: same.map(({ name }) => name), drops: dropsOf(same[0].way, facts) }))
    .filter(({ drops }) => drops.length > 0);

  // The host's default variant of iptables is read under two names.
  const all = affected.flatMap(({ drops }) => drops);
  const drops = [...groupBy(all, ({ rule }) => rule).values()].map(([first]) => first);
  if (drops[0] === undefined) return null;

  const names = shortList(affected.flatMap(({ names }) => names).sort());
  return problem('names-unavailable', {
    reason: `a firewall rule (${drops[0].rule}) drops the agent's DNS responses to ${names}.`,
    advice: responseAdvice(drops),
  });
}

/** The way of a response, which has the address of the resolver that was queried as its source. */
function wayOf({ addresses, usesDockerDns, dnsServers }: Client, facts: ResponseFacts): Way | null {
  const [address] = addresses;
  if (address === undefined) return null;

  const [usual] = facts.resolvers;
  if (usesDockerDns && dnsServers.length === 0 && facts.forwardedFrom !== null) {
    const dst = usual !== undefined && isLoopback(usual) ? usual : facts.forwardedFrom;
    return usual !== undefined && ipFamily(usual) === ipFamily(dst) ? { src: usual, dst, out: 'lo' } : null;
  }

  const hasAddress = (subnet: EngineNetwork['subnets'][number]): boolean => cidrContains(subnet, address);
  const network = facts.networks.find(({ subnets }) => subnets.some(hasAddress));
  const subnet = network?.subnets.find(hasAddress);
  if (network === undefined || subnet === undefined) return null;

  const servers = [...dnsServers.flatMap((text) => parseIp(text) ?? []), ...facts.resolvers];
  const server = servers.find((ip) => !isLoopback(ip) && ipFamily(ip) === ipFamily(address));
  const gateway = ipAdd(cidrBase(subnet), 1);
  return { src: facts.hasDnsOnBridges ? gateway : (server ?? gateway), dst: address, out: network.device };
}

function dropsOf(way: Way, facts: ResponseFacts): readonly Drop[] {
  const rules = facts.rules(ipFamily(way.dst));
  if (rules === null) return [];

  const mark = MARKS.agentDns.value;
  const response: Packet = {
    ...way,
    in: null,
    protocol: 'udp',
    sourcePort: DNS_PORT,
    port: CLIENT_PORT,
    state: 'untracked',
    mark,
    unsetMark: ~mark,
  };
  // A drop after routing also hits forwarded packets, and is reported for those.
  return findDrops(rules, ['output'], response).filter(({ isCertain }) => isCertain);
}

/** The accepts for the agent's responses. Its mark keeps them from admitting any other program's packets. */
function responseAdvice(drops: readonly Drop[]): string {
  const [first] = drops;
  if (first === undefined || drops.some(({ rule }) => isFirewalldRule(rule)))
    return "Accept the host's UDP packets from port 53 to its containers, in the firewall policy for outgoing traffic.";

  const mark = hex(MARKS.agentDns.value);
  const commands = drops.map(({ place }) =>
    place.tool === 'nft'
      ? `"${nftPosition(place)} udp sport 53 meta mark ${mark} accept"`
      : `"${iptablesPosition(place)} -p udp --sport 53 -m mark --mark ${mark} -j ACCEPT"`,
  );
  const isOfUfw = first.base.rulesOf(UFW_CHAIN) !== undefined;
  const keep = isOfUfw
    ? `To keep it, add it to ${UFW_CHAIN} in /etc/ufw/before.rules.`
    : keepAdvice(first.place);
  return `Run ${commands.join(' and ')}. ${keep}`;
}
