/** Fallback firewall configurations, each without one feature, for a host that rejects that feature's rules. Pure. */

import { isDeepStrictEqual } from 'node:util';
import { type Cidr, cidrBase, cidrSize } from '../../../lib/net/cidr.ts';
import type { FirewallConfig, FirewallFamily } from './config.ts';

export interface Variant {
  readonly config: FirewallConfig;
  /** What this variant lacks, as a sentence for users without its full stop. Left out for the whole configuration. */
  readonly effect?: string;
}

/** The whole configuration, followed by one variant for each optional feature in use, which lacks that feature. */
export function variantsOf(config: FirewallConfig): readonly [Variant, ...Variant[]] {
  const without = (feature: string, reduced: FirewallConfig): readonly Variant[] =>
    isDeepStrictEqual(reduced, config)
      ? []
      : [{ config: reduced, effect: `Cannot install the rules for ${feature}` }];
  const unclamped = mapFamilies(config, (family) =>
    family.named ? { ...family, named: { ...family.named, clamps: [] } } : family,
  );
  return [
    { config },
    ...without('TCP MSS clamping, so connections over paths with a small MTU may stall', {
      ...unclamped,
      clamps: [],
    }),
    ...without(
      '"AllowedSources", so those hosts cannot connect to containers here',
      mapFamilies(config, ({ allowedSources: _, ...family }) => family),
    ),
    ...without('replies to probes, so other hosts may leave a failed path late', {
      ...config,
      hasProbes: false,
    }),
    ...without(
      'agent probes (kernel module nft_log), so paths cannot be verified where pings are dropped',
      config.hasAgentProbes ? { ...config, hasAgentProbes: false } : config,
    ),
    // The rules for foreign bridges look up routes after prerouting, which older kernels reject.
    ...without(
      "other programs' bridges, so virtual machines on them cannot use the cluster's addresses or VXLAN port",
      { ...config, foreignBridges: [] },
    ),
  ];
}

/**
 * The configuration with only those allowed sources that are in `listed`, the elements of an nftables set.
 */
export function withCheckedSources(config: FirewallConfig, listed: readonly string[]): FirewallConfig {
  const isListed = (range: Cidr): boolean =>
    listed.includes(cidrSize(range) === 1n ? cidrBase(range) : range);
  return mapFamilies(config, (one) => ({
    ...one,
    allowedSources: one.allowedSources?.filter(isListed) ?? [],
  }));
}

/** The configuration with only those named networks that have one of these bridges. */
export function withNetworks(config: FirewallConfig, bridges: readonly string[]): FirewallConfig {
  return mapFamilies(config, (family) => {
    if (family.named === undefined) return family;
    const local = family.named.local.filter(({ bridge }) => bridges.includes(bridge));
    return { ...family, named: { ...family.named, local } };
  });
}

function mapFamilies(
  config: FirewallConfig,
  map: (family: FirewallFamily) => FirewallFamily,
): FirewallConfig {
  return { ...config, families: config.families.map(map) };
}
