/**
 * Decides which firewall rules one address family needs, from the configuration and what was read. Pure.
 *
 * The plan has two stages. iptables may accept only the senders that the main table checks, so
 * `planForwarding` needs to know which variant of that table the kernel has taken.
 */

import type { Problem } from '../../api/status.ts';
import type { BridgeRange } from '../../lib/net/bridges.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { NftChain } from '../../linux/firewall/nft/nft-chains.ts';
import type { Table } from '../../linux/firewall/nft/nft-description.ts';
import type { Observed } from './drivers/observed-file.ts';
import { awaitedPodBridges, cniZones, podBridges } from './inspection/cni-zones.ts';
import { bridgesBehindPolicy, missingRules, seeRules } from './inspection/docker-rules.ts';
import { planGateway } from './inspection/gateway-role.ts';
import {
  assumedBaseline,
  type HostInterfaces,
  routingZones,
  takeBaseline,
  withRoles,
  withSourceNat,
} from './inspection/routing-zones.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallFamily,
  familyOf,
  formerSubnets,
  uplinks,
} from './rules/config.ts';
import { bridgesLeftOpen, type DockerNeeds, dockerNeeds } from './rules/foreign/docker-needs.ts';
import { canMasquerade, type KernelRules, type VariantTables } from './rules/foreign/kernel-rules.ts';
import { withCniAccepts } from './rules/iptables/cni-accepts.ts';
import { type FilterWanted, forwardChainRules, podChain } from './rules/iptables/iptables-filter.ts';
import { isRawShared, type RawRules, rawRules } from './rules/iptables/iptables-raw.ts';
import { type RoutingRules, type RoutingZones, routingRules } from './rules/iptables/routing-filter.ts';
import {
  matchesMark,
  mayAcceptForwarded,
  mayDropForwarded,
  mayDropInput,
  stateless,
  statelessRoutingRules,
} from './rules/iptables/without-modules.ts';
import { ingressFilterTables } from './rules/main/ingress-filter.ts';
import { mainTable, type TableNeeds } from './rules/main/main-table.ts';
import { type FilteredSubnet, subnetFilterChains } from './rules/main/subnet-filter.ts';
import { relayTables } from './rules/relay-table.ts';
import { routingTable } from './rules/routing-table.ts';
import { trafficTables } from './rules/traffic-table.ts';
import { type Variant, variantsOf } from './rules/variants.ts';

/** The state of the host in one address family, apart from its rules. */
export interface FamilyHost {
  /** Who has turned forwarding on. `nobody` means that we are about to, for the first time. */
  readonly forwardingBy: 'us' | 'others' | 'nobody';
  readonly interfaces: HostInterfaces;
  readonly observed: Observed;
  readonly isInUserNamespace: boolean;
  /**
   * The IPv6 subnets of `observed.closed` on Docker's bridges that only the subnet filter protects without an agent.
   */
  readonly filtered?: readonly FilteredSubnet[];
}

export interface Reading {
  readonly rules: KernelRules;
  /** If a tool has failed, `rules` are `outdated`, from an earlier pass, or else `unread` and empty. */
  readonly state: 'current' | 'outdated' | 'unread';
  /** Whether the main table must keep flannel's masquerade chain: it has that chain, and `rules` are unread. */
  readonly keepsMasquerade: boolean;
  /** The chains of nftables, read only for a plan that needs them. Null if nft has never listed them. */
  readonly nativeChains?: readonly NftChain[] | null;
}

interface MainVariant extends Variant {
  /** Built at each use, because most variants are never needed. */
  readonly table: Table;
}

export interface FamilyPlan {
  readonly config: FirewallConfig;
  readonly family: FirewallFamily;
  readonly interfaces: HostInterfaces;
  readonly present: KernelRules;
  readonly observed: Observed;
  readonly needs: DockerNeeds;
  readonly podBridges: readonly BridgeRange[];
  /** Whether the plan needs `nativeChains`, because a chain in nftables may drop clients that iptables accepts. */
  readonly needsNativeChains: boolean;
  /**
   * The interfaces by role, for the routing filter; null if another program has turned forwarding on, so that
   * no filter is needed.
   */
  readonly zones: RoutingZones | null;
  /** The main table, then its variants for a kernel that refuses a feature. */
  readonly main: readonly [MainVariant, ...MainVariant[]];
  /** The fallback tables with only the ingress filter, for a kernel that rejects every variant of `main`. */
  readonly closed: readonly Table[];
  readonly relay: readonly Table[];
  readonly traffic: readonly Table[];
  readonly problems: readonly Problem[];
}

export interface IptablesWanted extends FilterWanted {
  /** The rules of our chain in the `raw` table; null if that chain should not exist. */
  readonly raw: RawRules | null;
}

/** The routing filter, which is in iptables or in nftables, or in neither if the host needs none. */
export interface RoutingPlan {
  readonly chains: RoutingRules | null;
  readonly tables: readonly Table[];
}

export interface ForwardingPlan {
  /** The routing filter of a host that has it in nftables. */
  readonly routingTables: readonly Table[];
  readonly iptables: IptablesWanted;
  /**
   * The fallback rules for a kernel without the iptables mark match, which only named networks and the shortcut need. Null
   * if no rule has that match.
   */
  readonly withoutMarks: IptablesWanted | null;
}

export function planFamily(
  f: Family,
  config: FirewallConfig,
  host: FamilyHost,
  { rules: present, state, keepsMasquerade, nativeChains }: Reading,
): FamilyPlan {
  const { interfaces } = host;
  const family = partOf(config, f);
  const isCurrent = state === 'current';
  const observed = { ...host.observed, ...(isCurrent && observe(config, family, host, present)) };

  // Unread rules may open the containers to any sender, so the subnet is closed then too.
  const hasTurnedForwardingOn = host.forwardingBy !== 'others' || observed.closed !== undefined;
  const needs = dockerNeeds(config, family, present, hasTurnedForwardingOn || state === 'unread');
  const dockerBridges = bridgesBehindPolicy(observed.docker, config.engine, present);

  const pods = podBridges(config, family, interfaces, present);
  const gateway = planGateway({
    config,
    family,
    interfaces,
    rules: present,
    nativeChains,
    seen: observed.docker,
    ingress: needs,
    hasPods: pods.length > 0,
  });
  const tableNeeds = {
    ...needs,
    gateway: gateway.filter,
    forbidsRewriting: host.isInUserNamespace,
    lacksIptablesNat: keepsMasquerade || !canMasquerade(present.tables),
  };

  return {
    config,
    family,
    interfaces,
    present,
    observed,
    needs,
    podBridges: pods,
    needsNativeChains: gateway.needsNativeChains,
    zones: observed.baseline && routingZones(f, interfaces, present, observed.baseline, dockerBridges),
    main: mainVariants(config, family, tableNeeds, host.filtered ?? []),
    closed: ingressFilterTables(f, bridgesLeftOpen(present)),
    relay: relayTables(family),
    traffic: trafficTables(config, family),
    problems: [
      ...needs.problems,
      ...(isCurrent ? missingRules(observed.docker, config.engine, present) : []),
    ],
  };
}

/** The main table, then its variants. */
function mainVariants(
  config: FirewallConfig,
  family: FirewallFamily,
  needs: TableNeeds,
  filtered: readonly FilteredSubnet[],
): FamilyPlan['main'] {
  // Docker may still have the subnet from an earlier cluster, which the ingress filter does not cover.
  const earlier = filtered.filter(({ subnet }) => !containerSubnets(family).includes(subnet));
  const withTable = (variant: Variant): MainVariant => ({
    ...variant,
    get table() {
      const table = mainTable(variant.config, partOf(variant.config, familyOf(family)), needs);
      return { ...table, chains: [...table.chains, ...subnetFilterChains(earlier)] };
    },
  });
  const [whole, ...reduced] = variantsOf(config);
  return [withTable(whole), ...reduced.map(withTable)];
}

/**
 * Plans the iptables accept rules and the routing filter. `checked` is the configuration against which the main table
 * checks senders; null if that table is missing.
 */
export function planForwarding(plan: FamilyPlan, checked: FirewallConfig | null): ForwardingPlan {
  const f = familyOf(plan.family);
  const { tables } = plan.present;
  const routing = planRouting(f, plan.zones, tables, checked);
  const routingTables = routing.tables;
  if (checked === null || checked.flannelRules) {
    const iptables = { rules: null, raw: null, routing: routing.chains };
    return { routingTables, iptables, withoutMarks: null };
  }

  const iptables = planAccepts(plan, checked, routing.chains);
  if (tables.lacks) return { routingTables, iptables: withoutModules(iptables, tables), withoutMarks: null };

  const withoutMarks = iptables.rules?.some(matchesMark)
    ? { ...iptables, rules: iptables.rules.filter((rule) => !matchesMark(rule)) }
    : null;
  return { routingTables, iptables, withoutMarks };
}

/**
 * Places the routing filter, which blocks forwarding between the host's LANs, in iptables or nftables.
 * iptables is chosen wherever a foreign accept rule in iptables may have to override the filter.
 */
export function planRouting(
  f: Family,
  zones: RoutingZones | null,
  { lacks, filter }: VariantTables,
  checked: FirewallConfig | null,
): RoutingPlan {
  if (zones === null) return { chains: null, tables: [] };
  if (!lacks) return { chains: routingRules(zones), tables: [] };
  if (!mayAcceptForwarded(filter)) return { chains: null, tables: [routingTable(f, zones, checked)] };
  return { chains: statelessRoutingRules(zones, checked && partOf(checked, f)), tables: [] };
}

/** tsflannel's rules for an iptables that has all its modules. */
function planAccepts(plan: FamilyPlan, checked: FirewallConfig, filter: RoutingRules | null): IptablesWanted {
  const { config, interfaces, present, needs } = plan;
  const family = partOf(checked, familyOf(plan.family));
  const former = formerSubnets(checked, family);
  const pods = [...plan.podBridges, ...awaitedPodBridges(config, plan.family, interfaces)];

  return {
    rules: checked.forwardRules ? forwardChainRules(family, former, pods) : null,
    pods: checked.forwardRules ? podChain(family, former, pods) : null,
    raw: needs.raw === null ? null : rawRules(checked, family, needs.raw),
    transit: checked.forwardRules ? family.transit : undefined,
    routing: withCniAccepts(filter, cniZones(checked, plan.family, interfaces, present)),
  };
}

/**
 * Reduces `wanted` for an iptables that lacks modules: keeps the routing filter and the rules needed to get packets
 * past the administrator's own rules, in stateless form.
 */
function withoutModules(wanted: IptablesWanted, tables: VariantTables): IptablesWanted {
  const { rules, pods, routing } = wanted;
  const mayDrop = mayDropForwarded(tables.filter);
  return {
    rules: mayDrop && rules ? stateless(rules) : null,
    pods: mayDrop && pods ? { ...pods, rules: stateless(pods.rules) } : null,
    raw: isRawShared(tables.raw) ? wanted.raw : null,
    transit: mayDrop || mayDropInput(tables.filter) ? wanted.transit : undefined,
    routing: routing && { ...routing, routing: stateless(routing.routing) },
  };
}

function partOf({ families }: FirewallConfig, f: Family): FirewallFamily {
  const family = families.find((one) => familyOf(one) === f);
  if (family === undefined) throw new TypeError(`the network has no IPv${f}`);
  return family;
}

/** Brings the observations of this host up to date. */
function observe(
  config: FirewallConfig,
  family: FirewallFamily,
  host: FamilyHost,
  present: KernelRules,
): Observed {
  const { forwardingBy, interfaces, observed } = host;
  const docker = seeRules(observed.docker, config.engine, present);
  if (forwardingBy === 'others') return { baseline: null, docker };

  const baseline =
    forwardingBy === 'nobody'
      ? takeBaseline(interfaces, present)
      : (observed.baseline ?? assumedBaseline(interfaces));
  const ofContainers = [family.bridge, ...(config.engine?.networks.map(({ device }) => device) ?? [])];
  const bridges = interfaces.links
    .filter(({ name, kind }) => kind === 'bridge' && ofContainers.includes(name))
    .map(({ name }) => name);
  // The tunnel for forwarded ports is not treated as a LAN: it has its own filter, and no rule may name it
  // after its removal.
  const notLans = bridges.concat(family.transit?.device ?? []);
  return { baseline: withRoles(withSourceNat(baseline, present), uplinks(config, family), notLans), docker };
}
