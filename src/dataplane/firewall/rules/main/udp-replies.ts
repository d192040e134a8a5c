/**
 * Gives the UDP replies of a container on two networks its shared address as their source. A socket on 0.0.0.0 takes its
 * source from the default route, so the reply has the private address. Conntrack would take it for a new connection, the
 * runtime would masquerade it, and the client would ignore it. Source NAT cannot help, because the request's connection
 * has that tuple already. So the table records the flows to such containers, and rewrites their replies ahead of
 * conntrack. The container's own connections keep their source. Pure.
 */
import { type NamedSet, regularChain, type Table } from '../../../../linux/firewall/nft/nft-description.ts';
import { expiringSet, FAMILY_WORDS, growingSet } from '../../../../linux/firewall/nft/nft-text.ts';
import { DOCKER_BRIDGES } from '../../../../runtime/names.ts';
import { OTHER_SOURCE_MAP, SHARED_ADDRESSES_SET } from './also-shared.ts';
import { type Context, outsideNetwork } from './table-context.ts';

const FLOWS_SET = 'tsf-udp-flows';
const REQUESTS_CHAIN = 'tsf-udp-requests';
const REPLIES_CHAIN = 'tsf-udp-replies';
/** As long as conntrack waits for a first reply. Each packet in either direction renews a flow. */
const FLOW_SECONDS = 30;
/** Room for 1,000 new flows a second. nft lists them all whenever the agent reads the table. */
const FLOWS_MAX = 32_768;

/** The rules for the start of three base chains, and the sets and chains that they need. */
export interface UdpReplies extends Pick<Table, 'sets' | 'chains'> {
  /** Ahead of the source check, which then judges the shared address. */
  readonly prerouting: readonly string[];
  readonly forward: readonly string[];
  /** For the NAT chain. It sees a first packet only once all filters have passed it, so non-members cannot fill the set. */
  readonly postrouting: readonly string[];
}

export const NO_UDP_REPLIES: UdpReplies = {
  sets: [],
  chains: [],
  prerouting: [],
  forward: [],
  postrouting: [],
};

export function udpReplies(context: Context): UdpReplies {
  const { config, family, f, ip } = context;
  if (config.flannelRules || !DOCKER_BRIDGES.includes(family.bridge ?? '')) return NO_UDP_REPLIES;

  const { type } = FAMILY_WORDS[f];
  const isUdp = f === 4 ? 'ip protocol udp' : 'meta l4proto udp';
  const isRequest = `${isUdp} ${ip} daddr @${SHARED_ADDRESSES_SET}`;
  const asRequest = `${ip} daddr . udp dport . ${ip} saddr . udp sport`;
  const asReply = `${ip} saddr . udp sport . ${ip} daddr . udp dport`;
  const swapSource = `${ip} saddr set ether saddr . ${ip} saddr map @${OTHER_SOURCE_MAP}`;
  const flowType = `${type} . inet_service . ${type} . inet_service`;
  const flows: NamedSet = {
    ...expiringSet(FLOWS_SET, flowType, FLOWS_MAX, `timeout ${FLOW_SECONDS}s`),
    isCarriedOver: true,
  };
  return {
    sets: [
      growingSet(SHARED_ADDRESSES_SET, type, []),
      growingSet(OTHER_SOURCE_MAP, `ether_addr . ${type} : ${type}`, []),
      flows,
    ],
    chains: [
      regularChain(REQUESTS_CHAIN, [`update @${FLOWS_SET} { ${asRequest} }`]),
      regularChain(REPLIES_CHAIN, [
        `${asReply} @${FLOWS_SET} update @${FLOWS_SET} { ${asReply} }`,
        `${asReply} != @${FLOWS_SET} ${swapSource}`,
      ]),
    ],
    // A key cannot contain a lookup. So the packet gets the shared address first, and loses it again if no flow has it.
    prerouting: [`${isUdp} ${outsideNetwork(context, 'saddr')} ${swapSource} jump ${REPLIES_CHAIN}`],
    forward: [`${isRequest} ct status confirmed jump ${REQUESTS_CHAIN}`],
    postrouting: [`${isRequest} jump ${REQUESTS_CHAIN}`],
  };
}
