/** Fallback firewall configurations, without the optional parts whose rules a host rejects. Pure. */

import { isDeepStrictEqual } from 'node:util';
import { type Cidr, cidrBase, cidrSize } from '../../../lib/net/cidr.ts';
import type { FirewallConfig, FirewallFamily } from './config.ts';

export interface Variant {
  readonly config: FirewallConfig;
  /** What this variant lacks, as sentences for users without the last full stop. Left out for the whole configuration. */
  readonly effect?: string;
}

/** A part of a table that containers can do without. */
interface OptionalPart {
  /** What the rules are for, and what follows from their absence. */
  readonly purpose: string;
  readonly remove: (config: FirewallConfig) => FirewallConfig;
}

/** Each part in use doubles the writes that are tried for a table that is refused for another reason. */
const OPTIONAL_PARTS: readonly OptionalPart[] = [
  {
    purpose: 'TCP MSS clamping, so connections over paths with a small MTU may stall',
    remove: (config) =>
      mapFamilies({ ...config, clamps: [] }, (family) =>
        family.named ? { ...family, named: { ...family.named, clamps: [] } } : family,
      ),
  },
  {
    purpose: '"AllowedSources", so those hosts cannot connect to containers here',
    remove: (config) => mapFamilies(config, ({ allowedSources: _, ...family }) => family),
  },
  {
    purpose: 'replies to probes, so other hosts may leave a failed path late',
    remove: (config) => ({ ...config, hasProbes: false }),
  },
  {
    purpose: 'agent probes (kernel module nft_log), so paths cannot be verified where pings are dropped',
    remove: (config) => (config.hasAgentProbes ? { ...config, hasAgentProbes: false } : config),
  },
  // The rules for foreign bridges look up routes after prerouting, which older kernels reject.
  {
    purpose:
      "other programs' bridges, so virtual machines on them cannot use the cluster's addresses or VXLAN port",
    remove: (config) => (config.foreignBridges?.length ? { ...config, foreignBridges: [] } : config),
  },
];

/**
 * The whole configuration, followed by a variant without each combination of the optional parts in use. Those that lack
 * fewer parts come first, so the first variant that the kernel accepts lacks only the parts that it refuses.
 */
export function variantsOf(config: FirewallConfig): readonly [Variant, ...Variant[]] {
  const combinations: (readonly OptionalPart[])[] = [];
  for (const part of OPTIONAL_PARTS.filter(({ remove }) => !isDeepStrictEqual(remove(config), config)))
    combinations.push([part], ...combinations.map((others) => [...others, part]));

  const without = (parts: readonly OptionalPart[]): Variant => ({
    config: parts.reduce((reduced, { remove }) => remove(reduced), config),
    effect: parts.map(({ purpose }) => `Cannot install the rules for ${purpose}`).join('. '),
  });
  return [{ config }, ...combinations.sort((a, b) => a.length - b.length).map(without)];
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
