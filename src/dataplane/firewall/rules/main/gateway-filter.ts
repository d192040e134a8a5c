/**
 * The gateway filter, for a member that is also a VPN or NAT gateway. Other hosts trust a member's address, so
 * whatever the member masquerades would reach their containers. Only the gateway sees the real sender. Pure.
 *
 * The filter drops the requests of the gateway's clients to remote containers. A client's other packets may be
 * replies on a connection that this host has not seen, or has forgotten. Such packets keep their source address, so
 * that the container's host can filter them. On a host that is no gateway, all packets keep their source, in case a
 * masquerade is added while no agent runs.
 *
 * The same packets meet the filter of private-bridges.ts first, also on a gateway that is open to its clients.
 *
 * The base chain has the type nat, so it sees only the first packet of a connection and costs later packets nothing.
 */
import { POSTROUTING } from '../../../../linux/firewall/hooks.ts';
import {
  baseChain,
  type Chain,
  type NamedSet,
  regularChain,
} from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf } from '../../../../linux/firewall/nft/nft-text.ts';
import { CLIENT_PORT_MIN } from '../common/mid-stream.ts';
import { containerSubnets, type LocalBridges } from '../config.ts';
import { LOCAL_BRIDGES_CHAIN, localBridgesChain } from './local-bridges.ts';
import { PRIVATE_BRIDGES_CHAIN, privateBridgeFilter } from './private-bridges.ts';
import { type Context, ECHO_REQUEST, networkParts, outsideNetwork } from './table-context.ts';

/** The chain that accepts the admitted clients. `doctor` reads them from it. */
export const EXEMPT_CHAIN = 'tsf-gateway-exempt';
/** The chain that drops the clients' already masqueraded connections. It exists only if `isGateway` is set. */
export const TRANSLATED_CHAIN = 'tsf-gateway-translated';

/** A group of connections from external hosts. A field that is left out may have any value. */
export interface Clients {
  /** The interface that the connections arrive on. A final `*` is a wildcard. */
  readonly in?: string;
  /** A prefix, or a range such as `10.8.0.2-10.8.0.9`. */
  readonly src?: string;
  readonly protocol?: string;
  /** The destination port, or a range such as `8000-8080`. */
  readonly port?: string;
}

export interface GatewayNeeds {
  /** Whether the host may have source NAT for other machines. If not, the filter drops nothing. */
  readonly isGateway: boolean;
  readonly admitted: readonly Clients[];
  /** The interfaces of other runtimes' containers. */
  readonly cniLinks: LocalBridges;
}

export interface GatewayFilter {
  readonly sets: readonly NamedSet[];
  readonly chains: readonly Chain[];
  /**
   * The rules for the base chain of forwarded packets, on a host that has that chain anyway. These rules end the
   * connections that were masqueraded while the filter was missing.
   */
  readonly forward: readonly string[];
}

export const NO_GATEWAY_FILTER: GatewayFilter = { sets: [], chains: [], forward: [] };

/** The chains and rules of the gateway filter. Their table needs `tsf-members` and the chain of local bridges. */
export function gatewayFilter(context: Context, needs: GatewayNeeds | 'open'): GatewayFilter {
  const { family, f, ip } = context;
  const matches = toRemoteContainers(context);
  const leadingTo = (chain: string): Chain =>
    baseChain(
      'tsf-gateway',
      POSTROUTING.gatewayClients,
      matches.map((match) => `${match} goto ${chain}`),
    );
  const { sets, chains: forBridges } = privateBridgeFilter(context);
  if (needs === 'open')
    return { sets, chains: [...forBridges, leadingTo(PRIVATE_BRIDGES_CHAIN)], forward: [] };

  const { isGateway, admitted, cniLinks } = needs;
  const cni = localBridgesChain(cniLinks, 'tsf-cni-links');
  const exempt = regularChain(EXEMPT_CHAIN, [
    // The host's own packets, and frames that only cross a bridge.
    'iif 0 accept',
    'ct direction reply accept',
    'ct status expected,dnat accept',
    `${ip} saddr @tsf-members accept`,
    ...(family.allowedSources ? [`${ip} saddr @tsf-allowed-sources accept`] : []),
    ...admitted.map((clients) => `${matchOf(clients, ip)} accept`),
    `jump ${LOCAL_BRIDGES_CHAIN}`,
    `jump ${cni.name}`,
  ]);
  const requests = [
    'tcp flags syn / syn,ack',
    `udp sport >= ${CLIENT_PORT_MIN} udp dport < ${CLIENT_PORT_MIN}`,
    ECHO_REQUEST[f],
  ];
  const firstPackets = regularChain('tsf-gateway-new', [
    `jump ${PRIVATE_BRIDGES_CHAIN}`,
    `jump ${exempt.name}`,
    ...(isGateway ? requests.map((request) => `${request} drop`) : []),
    // A source NAT to the same address changes nothing, but preempts the gateway's masquerade.
    `snat to ${ip} saddr`,
  ]);

  const chains = [...forBridges, cni, exempt, firstPackets];
  const base = leadingTo(firstPackets.name);
  if (!isGateway) return { sets, chains: [...chains, base], forward: [] };

  const masqueraded = regularChain(TRANSLATED_CHAIN, [`jump ${exempt.name}`, 'drop']);
  return {
    sets,
    chains: [...chains, masqueraded, base],
    forward: matches.map((match) => `${match} ct status snat goto ${masqueraded.name}`),
  };
}

/** Matches packets from outside the container network that their sender has addressed to a container of another host. */
function toRemoteContainers(context: Context): readonly string[] {
  const { family, ip, uplinks } = context;
  return networkParts(context).map((part) =>
    [
      outsideNetwork(context, 'saddr'),
      `${ip} daddr ${part}`,
      ...containerSubnets(family).map((own) => `${ip} daddr != ${own}`),
      // Match only packets that leave by an uplink, because a local network may overlap the container network.
      `oifname ${anyOf(uplinks)}`,
      // Match the original destination too, because IPVS changes the destination without setting the status `dnat`.
      `ct original ${ip} daddr ${part}`,
    ].join(' '),
  );
}

function matchOf({ in: iface, src, protocol, port }: Clients, ip: string): string {
  const matches: string[] = [];
  if (iface !== undefined) matches.push(`iifname "${iface}"`);
  // nft lists a single address without its prefix length.
  if (src !== undefined) matches.push(`${ip} saddr ${src.replace(ip === 'ip' ? /\/32$/ : /\/128$/, '')}`);
  if (port !== undefined) matches.push(`${protocol} dport ${port}`);
  else if (protocol !== undefined) matches.push(`meta l4proto ${protocol}`);
  return matches.join(' ');
}
