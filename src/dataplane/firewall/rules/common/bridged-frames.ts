/**
 * Exempts frames that only cross a foreign bridge (one that is not tsflannel's, Docker's or Podman's) from our filters.
 * With br_netfilter, frames between virtual machines on such a bridge run through the same hooks as routed packets, and
 * would be dropped if they happened to use the cluster's addresses or VXLAN port.
 *
 * Before routing, such a frame looks like a packet with a forged source. So for packets from foreign bridges, the
 * source address is checked only after routing. A host without foreign bridges gets none of these rules. Pure.
 */
import { isMatchable, nftName } from '../../../../linux/firewall/interface-names.ts';
import { type Chain, type NamedSet, regularChain } from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf, hashSet } from '../../../../linux/firewall/nft/nft-text.ts';
import { DOCKER_BRIDGES } from '../../../../runtime/names.ts';
import type { FirewallConfig } from '../config.ts';
import { isNetworkBridge } from '../networks/bridge-filter.ts';

/** Matches the bridges of Docker's and Podman's networks, unless a user has named them. */
const RUNTIME_BRIDGE = /^(br-[0-9a-f]{12}|podman\d+)$/;
/**
 * The kinds of device that can sit on top of a bridge. At prerouting, a packet for such a device appears to come from
 * the bridge, and skips the source checks. Later hooks see the device itself, so they must check its packets too.
 */
const STACKED = '{ "ipvlan", "macvlan", "vlan" }';

/** The bridges that hold no containers of tsflannel or of this host's runtime, in order. */
export function findForeignBridges(
  config: FirewallConfig,
  links: readonly { readonly name: string; readonly kind: string | null }[],
): readonly string[] {
  return links
    .filter(({ name, kind }) => kind === 'bridge' && isMatchable(name))
    .map(({ name }) => name)
    .filter((name) => !isContainerBridge(config, name))
    .sort();
}

/** Whether a bridge holds containers of tsflannel or of this host's runtime. */
export function isContainerBridge({ families, engine }: FirewallConfig, name: string): boolean {
  if (DOCKER_BRIDGES.includes(name) || isNetworkBridge(name) || RUNTIME_BRIDGE.test(name)) return true;
  if (families.some(({ bridge }) => bridge === name)) return true;
  return engine?.networks.some(({ device }) => device === name) ?? false;
}

/** The parts of a table that exempt bridged frames. All are empty without foreign bridges. */
export interface Exemption {
  readonly sets: readonly NamedSet[];
  readonly chains: readonly Chain[];
  /** The rules for prerouting. They go before the source checks, which packets from foreign bridges skip there. */
  readonly prerouting: readonly string[];
  /** The rules for the start of the chains at input and forward. */
  readonly routed: readonly string[];
  /** The matches for a bridged frame at postrouting. */
  readonly matches: readonly string[];
  /** The rules for the start of each chain at postrouting. */
  readonly postrouting: readonly string[];
}

/**
 * The parts of a table that let bridged frames pass. `checks` are the rules that validate source addresses in
 * `sources`. For foreign bridges they run after routing, with each `accept` changed to `return`. The table needs the
 * set `tsf-members`.
 */
export function exemptBridged(
  { foreignBridges = [] }: FirewallConfig,
  ip: string,
  sources: readonly string[],
  checks: readonly string[],
): Exemption {
  if (foreignBridges.length === 0)
    return { sets: [], chains: [], prerouting: [], routed: [], matches: [], postrouting: [] };
  const bridges = anyOf(foreignBridges);
  const pairs = foreignBridges.map(nftName).map((name) => `${name} . ${name}`);
  const staysOnBridge = `iifname . oifname @tsf-foreign-bridges rt ${ip} nexthop != @tsf-members`;
  const rules = [
    // Accept frames that stay on the bridge, unless their next hop is a member: such a packet may have been
    // routed, and would reach the peer with this host's trusted MAC.
    `${staysOnBridge} accept`,
    ...checks.map((rule) => rule.replace(/ accept$/, ' return')),
  ];
  // Recognize bridged frames at postrouting. They have no input interface there, but neither have the host's own
  // packets. Either of two signs tells them apart: a source that is not local, or an Ethernet header (its EtherType),
  // which the host's packets do not have yet. The second covers a virtual machine that uses one of the host's
  // addresses.
  const matches = ['fib saddr type != local', `@ll,96,16 ${ip === 'ip' ? '0x800' : '0x86dd'}`].map(
    (match) => `iif 0 oifname ${bridges} ${match}`,
  );
  return {
    sets: [hashSet('tsf-foreign-bridges', 'ifname . ifname', pairs)],
    chains: [regularChain('tsf-from-bridge', rules)],
    prerouting: [`iifname ${bridges} accept`],
    routed: [`iifname ${bridges} jump tsf-from-bridge`, `meta iifkind ${STACKED} jump tsf-from-bridge`],
    matches,
    postrouting: [
      ...matches.map((match) => `${match} accept`),
      // A packet that matches here was routed, and its source is unchecked.
      ...sources.map((source) => `${ip} saddr ${source} ${staysOnBridge} drop`),
    ],
  };
}
