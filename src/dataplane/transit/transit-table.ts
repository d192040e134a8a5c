/**
 * Describes the nftables table of the transit tunnel. It admits a forwarded port only from the hosts that forward it
 * (its entries), keeps the client's address, and sends replies back through the entry. docs/internals/design.md gives
 * the reason for each rule. Pure.
 */

import { numbersText } from '../../config/ports.ts';
import { type Cidr, cidrBase } from '../../lib/net/cidr.ts';
import { type Ip, ipv4Number } from '../../lib/net/ip.ts';
import { TRANSIT_DEVICE, type VxlanDevice } from '../../linux/desired-state.ts';
import { FORWARD, INPUT, OUTPUT, POSTROUTING, PREROUTING } from '../../linux/firewall/hooks.ts';
import { nftName } from '../../linux/firewall/interface-names.ts';
import { CONNECTION_MARKS, clearMark, hex, MARKS, setMark } from '../../linux/firewall/marks.ts';
import { baseChain, type Chain, regularChain, type Table } from '../../linux/firewall/nft/nft-description.ts';
import { anyOf, growingSet, verdictMap } from '../../linux/firewall/nft/nft-text.ts';
import { REFUSE_CHAIN } from '../firewall/rules/common/resets.ts';
import { CONTAINER_BRIDGES, vxlanPacket } from '../firewall/rules/networks/tunnel-filter.ts';
import { TRANSIT_PROBE_PORT, TRANSIT_RANGE } from './addressing.ts';
import { isEntryPeer, replyTable, type TransitPeer } from './layout.ts';
import type { SourceRoute } from './source-routes.ts';

export const TRANSIT_TABLE = 'tsflannel-transit';

export interface TransitRules {
  readonly vxlan: VxlanDevice;
  readonly peers: readonly (TransitPeer & { readonly pathMtu: number })[];
  /**
   * This host's address. It replaces the source of clients whose address would mean something else on a
   * target.
   */
  readonly address: Ip;
  /**
   * The clients whose source is replaced: the container network, the targets themselves, and whatever is
   * behind a bridge of containers.
   */
  readonly network: Cidr;
  readonly targetAddresses: readonly Ip[];
  readonly bridges: readonly string[];
  /** The interfaces that lead to the other hosts. They may be named like bridges of containers. */
  readonly uplinks: readonly string[];
  readonly sourceRoutes: readonly SourceRoute[];
}

const DEVICE = nftName(TRANSIT_DEVICE);
/** The fields of the inner frame, as bit offset and length from the start of the outer UDP header. */
const INNER = { etherType: '@th,224,16', source: '@th,336,32', destination: '@th,368,32' } as const;
/** The bytes to subtract from the path MTU to get the TCP MSS: VXLAN's overhead, and the IP and TCP headers. */
const SEGMENT_OVERHEAD = 50 + 40;

export function transitTable(rules: TransitRules): Table {
  const { peers, targetAddresses } = rules;
  const entries = peers.filter(isEntryPeer);
  return {
    family: 'ip',
    sets: [
      verdictMap(
        'tsf-senders',
        'ipv4_addr',
        peers.map(({ subnet, slot }) => `${cidrBase(subnet)} : jump tsf-sender-${slot}`),
      ),
      verdictMap(
        'tsf-entries',
        'ipv4_addr',
        entries.map(({ near, slot }) => `${near} : jump tsf-ports-${slot}`),
      ),
      growingSet(
        'tsf-reply-marks',
        'ipv4_addr : mark',
        entries.map((peer) => `${peer.near} : ${hex(replyTable(peer))}`),
      ),
      growingSet(
        'tsf-peers',
        'ipv4_addr',
        peers.map(({ subnet }) => cidrBase(subnet)),
      ),
      growingSet('tsf-targets', 'ipv4_addr', targetAddresses),
    ],
    chains: [...outerChains(rules), ...inboundChains(entries), sourceChain(rules), ...departureChains(rules)],
  };
}

/**
 * The chains that filter the tunnel's outer packets. Only the kernel of a peer may send tunnel packets, and
 * only for its own pair of transit addresses. With UDP segmentation offload, rules see only the first of
 * several packets, so no drop depends on the VNI.
 */
function outerChains({ vxlan, peers }: TransitRules): readonly Chain[] {
  const fromPeer = `ip daddr ${vxlan.local} ${vxlanPacket(vxlan)} ${INNER.etherType} 0x800`;
  const toPeer = `udp dport ${vxlan.port} ip daddr @tsf-peers`;
  const admit = `${setMark(MARKS.transitChecked)} accept`;
  const senderChain = ({ slot, near, far }: TransitPeer): Chain =>
    regularChain(`tsf-sender-${slot}`, [
      `${INNER.destination} ${hex(ipv4Number(near))} ${admit}`,
      `${INNER.source} ${hex(ipv4Number(far))} ${admit}`,
    ]);
  return [
    ...peers.map(senderChain),
    baseChain('tsf-outer-input', INPUT.transitSenders, [`${fromPeer} ip saddr vmap @tsf-senders`]),
    baseChain('tsf-unwrapped', PREROUTING.transitUnwrapped, [
      `iifname != ${DEVICE} accept`,
      `meta mark != ${hex(MARKS.transitChecked.value)} drop`,
      clearMark(MARKS.transitChecked),
    ]),
    baseChain('tsf-outer-forward', FORWARD.transitForgeries, [`${toPeer} drop`]),
    // Drop tunnel packets that local users have forged, which lack the mark. This chain must run before the table of
    // named networks, which gives local users' packets the same mark.
    baseChain('tsf-outer-output', OUTPUT.transitUsers, [
      `${toPeer} meta mark != ${hex(MARKS.transitDeparture.value)} drop`,
    ]),
  ];
}

function inboundChains(entries: readonly TransitPeer[]): readonly Chain[] {
  const portsChain = ({ slot, far, arriving }: TransitPeer): Chain =>
    regularChain(`tsf-ports-${slot}`, [
      `ip saddr ${far} tcp dport ${TRANSIT_PROBE_PORT} goto tsf-refuse`,
      ...arriving.map((range) => `${range.protocol} dport ${numbersText(range)} accept`),
    ]);
  return [
    REFUSE_CHAIN,
    ...entries.map(portsChain),
    regularChain('tsf-arrivals', [
      'ct direction reply accept',
      'ct state established,new ip daddr vmap @tsf-entries',
      'ct state related ip protocol icmp accept',
      'drop',
    ]),
    baseChain('tsf-prerouting', PREROUTING.transitInbound, [
      `iifname ${DEVICE} goto tsf-arrivals`,
      `ip daddr ${TRANSIT_RANGE} iif != "lo" drop`,
    ]),
    // Reject connections that Docker's NAT has not sent to a container: they would reach a program of this host.
    baseChain('tsf-input', INPUT.transitRefusal, [`iifname ${DEVICE} ct direction original goto tsf-refuse`]),
  ];
}

function sourceChain({ address, network, bridges, uplinks }: TransitRules): Chain {
  const fromContainers = [...CONTAINER_BRIDGES, ...bridges.map(nftName)].map(
    (name) => `iifname ${name} iifname != ${anyOf(uplinks)}`,
  );
  const ambiguous = [`ip saddr ${network}`, 'ip saddr @tsf-targets', ...fromContainers];
  return baseChain('tsf-sources', POSTROUTING.transitNat, [
    `oifname != ${DEVICE} accept`,
    // This rule does not require DNAT, because `tsflannel why` connects straight to each target host.
    `fib saddr type local ip saddr != ${TRANSIT_RANGE} snat to ${address}`,
    ...ambiguous.map((match) => `ct status dnat ${match} snat to ${address}`),
    // Keep the source address. Only the first NAT counts, so this rule keeps another program from masquerading.
    'snat to ip saddr',
  ]);
}

/**
 * Marks the connections that come in by the interface of an address with its own routing table. A connection that
 * another program has marked is left to that program's rules. The client's packets get the mark too, for a strict
 * reverse path filter.
 */
function sourceRouteRules({ sourceRoutes, network }: TransitRules): readonly string[] {
  const flag = hex(CONNECTION_MARKS.sourceRouted.value);
  const forwarded = `ip saddr != ${network} ip daddr ${TRANSIT_RANGE} ct mark ${hex(0)}`;
  return sourceRoutes.flatMap(({ iface, address, mark }) => [
    `iifname ${nftName(iface)} ct original ip daddr ${address} ${forwarded} ct mark set ${flag}`,
    `ct mark ${flag} ct original ip daddr ${address} meta mark set ${hex(mark)}`,
  ]);
}

function departureChains(rules: TransitRules): readonly Chain[] {
  const { peers } = rules;
  const markReply = 'ct direction reply meta mark set ct original ip daddr map @tsf-reply-marks';
  const clamps = peers.flatMap(({ near, far, pathMtu }) => {
    const clamp = `tcp option maxseg size set ${pathMtu - SEGMENT_OVERHEAD}`;
    return [`ip saddr ${near} ${clamp}`, `ip daddr ${far} ${clamp}`];
  });
  return [
    baseChain('tsf-replies', PREROUTING.transitReplies, [markReply, ...sourceRouteRules(rules)]),
    baseChain('tsf-own-replies', OUTPUT.transitReplies, [markReply]),
    regularChain('tsf-clamp', clamps),
    regularChain('tsf-departures', ['tcp flags syn jump tsf-clamp', setMark(MARKS.transitDeparture)]),
    baseChain('tsf-postrouting', POSTROUTING.transitDepartures, [
      `oifname ${DEVICE} goto tsf-departures`,
      `ip saddr ${TRANSIT_RANGE} oif != "lo" drop`,
      `ip daddr ${TRANSIT_RANGE} oif != "lo" drop`,
    ]),
  ];
}
