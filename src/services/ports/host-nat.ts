/** What the firewall rules of other programs mean for the forwarded ports of this host. Pure. */
import { type PortRange, subtractRanges } from '../../config/ports.ts';
import { evaluatePacket, type Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { cidrContains, cidrOf, parseCidr } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily, isLoopback, toIp } from '../../lib/net/ip.ts';
import type { LinkAddress } from '../../lib/net/link.ts';
import { TRANSIT_DEVICE } from '../../linux/desired-state.ts';
import type { ChainTable } from '../../linux/firewall/iptables/iptables-text.ts';
import type { Exposure } from './nat-clients.ts';
import { type NatPort, natPorts } from './nat-ports.ts';

export interface HostNat {
  /** The ports that NAT rules pass on for external clients. */
  readonly ports: readonly NatPort[];
  /** The published ports for which the rules do not deliver a forwarded connection to the container. */
  readonly undelivered: readonly PortRange[];
}

/**
 * The result for a host without NAT. It is also used if the rules cannot be read, so that no port is reported as
 * faulty.
 */
export const NO_NAT: HostNat = { ports: [], undelivered: [] };

/** The addresses of the sample packet that is evaluated. The runtime's rules depend on neither. */
const CLIENT: Ip = toIp('198.51.100.1');
const TRANSIT_ADDRESS: Ip = toIp('247.0.0.1');

type Address = Pick<LinkAddress, 'iface' | 'ip' | 'prefixLength'>;

export interface NatNetwork {
  readonly addresses: readonly Address[];
  readonly exposure: Exposure;
}

/**
 * Finds the ports that a ruleset translates for external clients, and the published ports that it fails to deliver.
 * `published` are the ports of containers that were running before the rules were read.
 */
export function hostNat(
  ruleset: Ruleset,
  { addresses, exposure }: NatNetwork,
  published: readonly PortRange[],
): HostNat {
  const own = addresses.filter(({ ip }) => ipFamily(ip) === 4 && !isLoopback(ip));
  const ports = natPorts(
    ruleset,
    own.map(({ ip }) => ip),
    exposure,
  );
  if (ports === null) return NO_NAT;
  const external = ports.filter(({ isExternal }) => isExternal);
  // The rules that could not be read may deliver any port.
  if (ruleset.unreadable !== undefined) return { ports: external, undelivered: [] };
  const iptables = published.length === 0 ? [] : ruleset.iptables.map((tables) => forAnyClient(tables, own));
  const undelivered = published.flatMap((range) => {
    const firsts = ports.filter((port) => port.protocol === range.protocol && port.first === range.first);
    const isDropped = firsts.length > 0 && firsts.every((port) => meetsDropPolicy(iptables, own, port));
    return isDropped ? range : subtractRanges(range, ports);
  });
  return { ports: external, undelivered };
}

/** Widens rules that accept only some remote clients to all, so that a deliberately limited port counts as served. */
function forAnyClient(
  tables: ReadonlyMap<string, ChainTable>,
  own: readonly Address[],
): ReadonlyMap<string, ChainTable> {
  const widened = (rule: string): string => {
    const [option = '', source = ''] = /(?<! !) -s (\S+)(?=.* -j ACCEPT$)/.exec(rule) ?? [];
    const range = parseCidr(source);
    const isRemote = range !== undefined && !own.some(({ ip }) => cidrContains(range, ip));
    return isRemote ? rule.replace(option, '') : rule;
  };
  const filter = new Map(tables.get('filter'));
  for (const [name, chain] of filter)
    if (!name.startsWith('TSFLANNEL-')) filter.set(name, { ...chain, rules: chain.rules.map(widened) });
  return new Map(tables).set('filter', filter);
}

/**
 * Whether a forwarded connection to this port would end at the FORWARD policy DROP. `iptables -F` leaves Docker's NAT
 * and its policy DROP, but not the rule that accepts a published port. Drops by a rule do not count, because they may
 * be meant for some clients only.
 */
function meetsDropPolicy(
  iptables: Ruleset['iptables'],
  own: readonly Address[],
  { protocol, to }: NatPort,
): boolean {
  if (to === null) return false;
  const isDropped = (out: string | null): boolean => {
    const { verdict, rule } = evaluatePacket({ iptables, nftables: [] }, ['forward'], {
      src: CLIENT,
      dst: to.ip,
      originalDst: TRANSIT_ADDRESS,
      in: TRANSIT_DEVICE,
      out,
      protocol,
      port: to.port,
      state: 'new',
    });
    return verdict === 'drop' && rule?.endsWith('-P FORWARD DROP') === true;
  };
  // Try each interface whose subnet contains the container, because a LAN's or VPN's range may include the bridge's.
  const links = own.filter(({ ip, prefixLength }) => cidrContains(cidrOf(ip, prefixLength), to.ip));
  return links.length === 0 ? isDropped(null) : links.every(({ iface }) => isDropped(iface));
}
