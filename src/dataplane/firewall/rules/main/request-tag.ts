/**
 * The part of the main table that tags the requests which a DNS name or a service address may have led to a local
 * container. The rules in services/policy/reuse keep those from an address's next owner. They need the tag, because the
 * `bridge` family cannot read conntrack. Pure.
 */
import { cidrBase, cidrLength, cidrOf, netmask } from '../../../../lib/net/cidr.ts';
import { ipFromBigInt, ipToBigInt } from '../../../../lib/net/ip.ts';
import { LACKS_STAMP } from '../../../../linux/firewall/marks.ts';
import { type Chain, type NamedSet, regularChain } from '../../../../linux/firewall/nft/nft-description.ts';
import { IPV4_TCP, intervalSet } from '../../../../linux/firewall/nft/nft-text.ts';
import { DOCKER_BRIDGES } from '../../../../runtime/names.ts';
import { containerSubnets } from '../config.ts';
import { ANY_BRIDGE } from '../networks/bridge-filter.ts';
import { type Context, networkParts, subnetMatch } from './table-context.ts';

/**
 * The tag, a class id in the packet's priority. A mark would not do: other programs compare whole marks, and save them
 * in conntrack. A qdisc ignores an unknown class.
 */
export const REQUEST_TAG = '6473:1';

export interface RequestTagging {
  /** The rules for the base chain for forwarded packets. Of a TCP connection, only the SYNs go on. */
  readonly jumps: readonly string[];
  readonly sets: readonly NamedSet[];
  readonly chains: readonly Chain[];
}

export function requestTagging(context: Context): RequestTagging {
  const { config, family, ip, f } = context;
  // Pods need no tag, because CNI assigns addresses in turn.
  const hasContainers = family.named !== undefined || DOCKER_BRIDGES.includes(family.bridge ?? '');
  if (config.flannelRules || !hasContainers) return { jumps: [], sets: [], chains: [] };

  const tag = `meta priority set ${REQUEST_TAG} return`;
  // Published and forwarded ports have destination NAT. The match also fails for a packet that conntrack does not know.
  const tagDirect = `ct status ! dnat ${tag}`;
  const subnets = containerSubnets(family);
  // A network's first slice has its service addresses.
  const pools =
    family.named?.local.map(({ range, slice }) => cidrOf(cidrBase(range), cidrLength(slice))) ?? [];
  const elsewhere = subnets.map((subnet) => subnetMatch(context, 'daddr', '!=', subnet)).join(' ');
  const onNamedNetworks = [
    `${elsewhere} oifname != ${ANY_BRIDGE} return`,
    // The tag would pass for the stamp, and so open the network while its isolation table is missing.
    `${elsewhere} ${LACKS_STAMP} return`,
    `${elsewhere} iifname != ${ANY_BRIDGE} ${tagDirect}`,
    // A neighbour's request counts only if it is for a service address, which a stopped agent does not update.
    `${elsewhere} ct status dnat ct original ip daddr @tsf-pools ${tag}`,
    `${elsewhere} return`,
  ];
  // Every UDP packet comes here, so addresses, which the kernel compares inline, precede the other matches.
  const chain = regularChain('tsf-requests', [
    ...(pools.length > 0 ? [] : [`${elsewhere} return`]),
    'ct direction reply return',
    `${f === 4 ? 'ip protocol icmp' : 'meta l4proto ipv6-icmp'} return`,
    ...(pools.length > 0 ? onNamedNetworks : []),
    ...subnets.map((subnet) => `${subnetMatch(context, 'saddr', '==', subnet)} return`),
    ...(family.allowedSources ? allowedSourceReturns(context) : []),
    ...[...networkParts(context), '@tsf-members'].map((from) => `${ip} saddr ${from} ${tagDirect}`),
  ]);
  const [tcp, other] = f === 4 ? [`${IPV4_TCP} `, 'ip protocol'] : ['', 'meta l4proto'];
  const jumps = [`${tcp}tcp flags syn jump ${chain.name}`, `${other} != tcp jump ${chain.name}`];
  const sets = pools.length > 0 ? [intervalSet('tsf-pools', 'ipv4_addr', pools)] : [];
  return { jumps, sets, chains: [chain] };
}

/** Exempts the allowed sources, also those that a peer has passed on with the base address of its subnet. */
function allowedSourceReturns({ family: { network, subnet }, ip, f }: Context): readonly string[] {
  const allOnes = ipToBigInt(netmask(f, f === 4 ? 32 : 128));
  const hostBits = ipFromBigInt(f, allOnes ^ ipToBigInt(netmask(f, cidrLength(subnet))));
  return [
    `${ip} saddr != ${network} ${ip} saddr @tsf-allowed-sources return`,
    `${ip} saddr ${network} ${ip} saddr & ${hostBits} == ${ipFromBigInt(f, 0n)} return`,
  ];
}
