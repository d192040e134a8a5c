/**
 * The nftables table that relays WireGuard packets between two other hosts, and lets this host send through relays.
 * docs/internals/firewall.md explains it, and tunnels/relay-address.ts its addresses. Pure.
 *
 * It uses connection tracking, and no stateless rewriting, because firewalld and most hand-written firewalls forward
 * what has destination NAT. An entry holds nothing that the rules do not say, so a packet of either side recreates it.
 */
import { OUTPUT, POSTROUTING, PREROUTING } from '../../../linux/firewall/hooks.ts';
import {
  baseChain,
  type Chain,
  type NamedSet,
  type ObjectName,
  type Table,
} from '../../../linux/firewall/nft/nft-description.ts';
import { expiringSet, FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import { type FirewallFamily, type FirewallRelay, familyOf } from './config.ts';

export const RELAY_TABLE = 'tsflannel-relay';
/** The set whose only element, this host's base address, counts the relayed packets. */
export const RELAYED_SET = 'tsf-relayed';

/**
 * The conntrack zone of relayed packets. Without a separate zone, a packet that arrives before the rules exist would
 * leave an entry without NAT, which WireGuard would keep alive for ever; and an entry with NAT would still apply
 * after the rules are removed.
 */
const ZONE = 6473;

/** Matches WireGuard's data packets by their type. */
const WIREGUARD_DATA = '@th,64,32 0x4000000';

/**
 * The ports of the peers that this host itself reaches through a relay. It does not relay to those. Otherwise two hosts
 * that have lost a third could pass its packets to each other for ever, because each encapsulation renews the TTL.
 */
const INDIRECT = expiringSet('tsf-indirect', 'inet_service', 4096, 'timeout 2s');

/** The table of a host; none in a cluster that uses no relays. */
export function relayTables(family: FirewallFamily): readonly Table[] {
  const { relay, base } = family;
  if (relay === undefined) return [];
  const { ip, type } = FAMILY_WORDS[familyOf(family)];
  const { listenPort, peers, isOffered } = relay;
  // The sets have no size, so that a host joins without a rewrite of the rules, which would reset the counter.
  const set = (name: ObjectName, declaration: string, element: (peer: Peer) => string) => ({
    name,
    declaration: [`type ${declaration}`],
    elements: peers.map(element),
  });
  const toRelay = `udp sport ${listenPort} ${ip} daddr @tsf-peers udp dport @tsf-ports`;
  const toThisRelay = `udp sport ${listenPort} ${ip} daddr ${base} udp dport @tsf-ports ${ip} saddr @tsf-peers`;
  const sets = [
    set('tsf-peers', type, (peer) => peer.base),
    set('tsf-ports', 'inet_service', ({ port }) => `${port}`),
  ];
  const ifOffered = (...rules: readonly string[]): readonly string[] => (isOffered ? rules : []);
  const chains = [
    // Runs after the main table has checked the source, and before connection tracking.
    baseChain('tsf-prerouting', PREROUTING.relayZone, [
      // Drop forwarded packets for a relay: whatever source they claim, they are not from this host's WireGuard.
      `${toRelay} drop`,
      ...ifOffered(
        `${toThisRelay} udp dport @tsf-indirect drop`,
        `${toThisRelay} ${ip} daddr @${RELAYED_SET} ct zone set ${ZONE}`,
      ),
    ]),
    baseChain('tsf-output', OUTPUT.relaySource, [
      // A direct route has no preferred source, so WireGuard would send from the address of the interface.
      `${toRelay} ${ip} saddr set ${base}`,
      ...ifOffered(`${toRelay} ${WIREGUARD_DATA} update @tsf-indirect { udp dport }`),
    ]),
    // Drop masqueraded packets for a relay, because masquerading may give any packet the base address and WireGuard's
    // port as its source.
    baseChain('tsf-masqueraded', POSTROUTING.masqueraded, [`${toRelay} ct status snat drop`]),
  ];
  if (!isOffered) return [{ family: ip, sets, chains }];
  const relaySets: readonly NamedSet[] = [
    { name: RELAYED_SET, declaration: [`type ${type}`, 'counter'], elements: [`${base} counter`] },
    INDIRECT,
    set('tsf-peer-by-port', `inet_service : ${type}`, (peer) => `${peer.port} : ${peer.base}`),
    set('tsf-port-by-peer', `${type} : inet_service`, (peer) => `${peer.base} : ${peer.port}`),
  ];
  return [{ family: ip, sets: [...sets, ...relaySets], chains: [...chains, ...natChains(family, relay)] }];
}

type Peer = FirewallRelay['peers'][number];

/**
 * Turns `A:listenPort -> R:port(B)` into `R:port(A) -> B:listenPort`. The reverse of that is what the rules would do to
 * B's packets, so both sides may start at once. The chains come before Docker's and the main table's, because the first
 * NAT rule that matches decides.
 */
function natChains(family: FirewallFamily, { listenPort }: FirewallRelay): readonly Chain[] {
  const { ip } = FAMILY_WORDS[familyOf(family)];
  const base = ip === 'ip' ? family.base : `[${family.base}]`;
  const relayed = `udp sport ${listenPort} ct zone ${ZONE} ${ip} saddr @tsf-peers`;
  return [
    baseChain('tsf-destination', PREROUTING.relay, [
      `${relayed} dnat to udp dport map @tsf-peer-by-port:${listenPort}`,
    ]),
    baseChain('tsf-source', POSTROUTING.relay, [
      `${relayed} snat to ${base}:${ip} saddr map @tsf-port-by-peer`,
    ]),
  ];
}
