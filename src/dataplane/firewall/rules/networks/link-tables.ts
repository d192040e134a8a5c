/** Describes the nftables tables of named networks that see ARP and bridged frames. Pure. */
import { ARP_INPUT, BRIDGE_FORWARD } from '../../../../linux/firewall/hooks.ts';
import { baseChain, regularChain, type Table } from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf, expiringSet } from '../../../../linux/firewall/nft/nft-text.ts';
import { type FirewallConfig, type FirewallNetwork, localNetworks } from '../config.ts';
import { ANY_BRIDGE } from './bridge-filter.ts';
import { clusterAddresses, FROM_OUTSIDE, onOwnBridge } from './isolation-sets.ts';

/**
 * The external addresses that each container has contacted through a gateway container. An entry lasts as long as a
 * NAT mapping for UDP.
 */
const CONTACTS = expiringSet('tsf-contacts', 'ipv4_addr . ipv4_addr', 16_384, 'timeout 3m');
const NOTE_CONTACT = 'update @tsf-contacts { ip saddr . ip daddr }';

/**
 * Distinguishes replies from new connections. It avoids conntrack, which would change how every bridge of the host
 * treats frames.
 */
const REPLIES = regularChain('tsf-replies', [
  'tcp flags ack,rst accept',
  'icmp type { destination-unreachable, time-exceeded } accept',
  'ip protocol != tcp ip daddr . ip saddr @tsf-contacts update @tsf-contacts { ip daddr . ip saddr } accept',
]);

/** Limits proxy ARP to a bridge's own range. The kernel would answer for every address that it routes elsewhere. */
export function arpTables(local: readonly FirewallNetwork[]): readonly Table[] {
  if (local.length === 0) return [];
  const lookups = onOwnBridge(local, 'arp daddr ip', 'range');
  const rules = [
    ...lookups.map(({ rule }) => `${rule} accept`),
    `iifname ${anyOf(local.map(({ bridge }) => bridge))} arp operation request drop`,
  ];
  const chains = [baseChain('tsf-input', ARP_INPUT.proxyArp, rules)];
  return [{ family: 'arp', sets: lookups.map(({ set }) => set), chains }];
}

/**
 * Checks the sources of frames between the containers of one bridge, which the `ip` table sees only with br_netfilter.
 * Otherwise a container could claim another host's address by ARP, or have a container that is on two networks route
 * packets into the second.
 */
export function bridgePortTables(config: FirewallConfig): readonly Table[] {
  const local = localNetworks(config);
  const family = config.families.find(({ named }) => named !== undefined);
  if (local.length === 0 || family === undefined) return [];
  const [packets = [], arp = []] = ['ip saddr', 'arp saddr ip'].map((source) =>
    onOwnBridge(local, source, 'slice', 'meta ibrname'),
  );
  const rules = [
    `meta ibrname != ${ANY_BRIDGE} accept`,
    ...packets.map(({ rule }) => `ip protocol != tcp ip daddr != @tsf-ranges ${rule} ${NOTE_CONTACT}`),
    ...[...packets, ...arp].map(({ rule }) => `${rule} accept`),
    // The replies that a gateway container passes on.
    ...onOwnBridge(local, 'ip daddr', 'slice', 'meta ibrname').map(
      ({ rule }) => `${rule} ${FROM_OUTSIDE} jump tsf-replies`,
    ),
    // The sender of an ARP probe has no address yet.
    'arp saddr ip 0.0.0.0 accept',
    `meta ibrname ${anyOf(local.map(({ bridge }) => bridge))} ether type { ip, arp, vlan, 8021ad } drop`,
  ];
  const chains = [REPLIES, baseChain('tsf-forward', BRIDGE_FORWARD.sources, rules)];
  return [
    {
      family: 'bridge',
      sets: [...packets.map(({ set }) => set), ...clusterAddresses(config, family), CONTACTS],
      chains,
    },
  ];
}
