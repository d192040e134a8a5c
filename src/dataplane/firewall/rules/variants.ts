/** The configuration without one of its features, for a host that refuses the rules of that feature. Pure. */
import type { FirewallConfig, FirewallFamily } from './config.ts';

export interface Variant {
  readonly config: FirewallConfig;
  /** What this variant lacks, as a sentence for users without its full stop. Left out for the whole configuration. */
  readonly effect?: string;
}

/** None if no path needs a clamp. */
export function withoutClamps(config: FirewallConfig): readonly Variant[] {
  if (config.clamps.length === 0) return [];
  const reduced = mapFamilies(config, (family) =>
    family.named ? { ...family, named: { ...family.named, clamps: [] } } : family,
  );
  const effect =
    'Cannot install the rules for TCP MSS clamping, so connections over paths with a small MTU may stall';
  return [{ config: { ...reduced, clamps: [] }, effect }];
}

/** None if there are no allowed sources. */
export function withoutAllowedSources(config: FirewallConfig): readonly Variant[] {
  if (config.families.every(({ allowedSources }) => allowedSources === undefined)) return [];
  const effect =
    'Cannot install the rules for "AllowedSources", so those hosts cannot connect to containers here';
  return [{ config: mapFamilies(config, ({ allowedSources: _, ...family }) => family), effect }];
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
