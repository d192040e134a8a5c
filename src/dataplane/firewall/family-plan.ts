/**
 * Decides which firewall rules one address family needs, from the configuration and what was read. Pure.
 *
 * The plan has two stages. iptables may accept only the senders that the main table checks, so
 * `planForwarding` needs to know which variant of that table the kernel has taken.
 */

import type { Problem } from '../../api/status.ts';
import type { BridgeRange } from '../../lib/net/bridges.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { Table } from '../../linux/firewall/nft-description.ts';
import type { Observed } from './drivers/observed-file.ts';
import { admittedClients } from './inspection/admitted-clients.ts';
import { awaitedPodBridges, cniZones, podBridges } from './inspection/cni-zones.ts';
import { bridgesBehindPolicy, missingRules, seeRules } from './inspection/docker-rules.ts';
import {
  assumedBaseline,
  type HostInterfaces,
  routingZones,
  takeBaseline,
  withRoles,
} from './inspection/routing-zones.ts';
import {
  type FirewallConfig,
  type FirewallFamily,
  familyOf,
  formerSubnets,
  uplinks,
} from './rules/config.ts';
import { bridgesLeftOpen, type DockerNeeds, dockerNeeds } from './rules/foreign/docker-needs.ts';
import { type KernelRules, NO_RULES } from './rules/foreign/kernel-rules.ts';
import { withCniAccepts } from './rules/iptables/cni-accepts.ts';
import { type FilterWanted, forwardChainRules, podChain } from './rules/iptables/iptables-filter.ts';
import { type RawRules, rawRules } from './rules/iptables/iptables-raw.ts';
import { type RoutingZones, routingRules } from './rules/iptables/routing-filter.ts';
import { ingressFilterTables } from './rules/main/ingress-filter.ts';
import { mainTable } from './rules/main/main-table.ts';
import { relayTables } from './rules/relay-table.ts';
import { trafficTables } from './rules/traffic-table.ts';
import { type Variant, variantsOf, withNetworks } from './rules/variants.ts';

/** The state of the host in one address family, apart from its rules. */
export interface FamilyHost {
  /** Who has turned forwarding on. `nobody` means that we are about to, for the first time. */
  readonly forwardingBy: 'us' | 'others' | 'nobody';
  readonly interfaces: HostInterfaces;
  readonly observed: Observed;
  readonly isInUserNamespace: boolean;
}

export interface Reading {
  readonly rules: KernelRules;
  /** False if a tool has failed, so that `rules` are those of an earlier pass, or NO_RULES. */
  readonly isCurrent: boolean;
}

interface MainVariant extends Variant {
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
  /** Null if another program has turned forwarding on, so that the host gets no routing filter. */
  readonly zones: RoutingZones | null;
  /** The main table, then its variants for a kernel that refuses a feature. */
  readonly main: readonly [MainVariant, ...MainVariant[]];
  /** Keeps containers closed if the kernel refuses every variant. */
  readonly closed: readonly Table[];
  readonly relay: readonly Table[];
  readonly traffic: readonly Table[];
  readonly problems: readonly Problem[];
}

export interface IptablesWanted extends FilterWanted {
  /** The rules of our chain in the `raw` table; null if that chain should not exist. */
  readonly raw: RawRules | null;
}

export interface ForwardingPlan {
  readonly iptables: IptablesWanted;
  /** For a kernel without the match for marks, which only named networks need. Null if there are none. */
  readonly withoutNamedNetworks: IptablesWanted | null;
}

export function planFamily(
  f: Family,
  config: FirewallConfig,
  host: FamilyHost,
  { rules: present, isCurrent }: Reading,
): FamilyPlan {
  const { interfaces } = host;
  const family = partOf(config, f);
  const observed = isCurrent ? observe(config, family, host, present) : host.observed;
  const needs = dockerNeeds(config, family, present, host.forwardingBy !== 'others' || present === NO_RULES);
  const dockerBridges = bridgesBehindPolicy(observed.docker, config.engine, present);

  const pods = podBridges(config, family, interfaces, present);
  const clientFacts = { config, family, rules: present, seen: observed.docker, ingress: needs };
  const tableNeeds = {
    ...needs,
    admittedClients: admittedClients({ ...clientFacts, hasPods: pods.length > 0 }),
    forbidsRewriting: host.isInUserNamespace,
  };
  const withTable = (variant: Variant): MainVariant => ({
    ...variant,
    table: mainTable(variant.config, partOf(variant.config, f), tableNeeds),
  });
  const [whole, ...reduced] = variantsOf(config);

  return {
    config,
    family,
    interfaces,
    present,
    observed,
    needs,
    podBridges: pods,
    zones: observed.baseline && routingZones(interfaces, present.tables, observed.baseline, dockerBridges),
    main: [withTable(whole), ...reduced.map(withTable)],
    closed: ingressFilterTables(f, bridgesLeftOpen(present)),
    relay: relayTables(family),
    traffic: trafficTables(config, family),
    problems: [
      ...needs.problems,
      ...(isCurrent ? missingRules(observed.docker, config.engine, present) : []),
    ],
  };
}

/**
 * The accepts and the routing filter. `checked` is the configuration whose senders the main table checks;
 * null if that table is missing.
 */
export function planForwarding(plan: FamilyPlan, checked: FirewallConfig | null): ForwardingPlan {
  const { config, interfaces, present, needs, zones } = plan;
  const filter = zones && routingRules(zones);
  if (checked === null || checked.flannelRules)
    return { iptables: { rules: null, raw: null, routing: filter }, withoutNamedNetworks: null };

  const f = familyOf(plan.family);
  const family = partOf(checked, f);
  const former = formerSubnets(checked, family);
  const pods = [...plan.podBridges, ...awaitedPodBridges(config, plan.family, interfaces)];
  const acceptsOf = (part: FirewallFamily): readonly string[] | null =>
    checked.forwardRules ? forwardChainRules(part, former, pods) : null;

  const iptables: IptablesWanted = {
    rules: acceptsOf(family),
    pods: checked.forwardRules ? podChain(family, former, pods) : null,
    raw: needs.raw === null ? null : rawRules(checked, family, needs.raw),
    transit: checked.forwardRules ? family.transit : undefined,
    routing: withCniAccepts(filter, cniZones(checked, plan.family, interfaces, present)),
  };
  const withoutNamedNetworks = family.named?.local.length
    ? { ...iptables, rules: acceptsOf(partOf(withNetworks(checked, []), f)) }
    : null;
  return { iptables, withoutNamedNetworks };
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
      ? takeBaseline(interfaces, present.tables)
      : (observed.baseline ?? assumedBaseline(interfaces));
  const ofContainers = [family.bridge, ...(config.engine?.networks.map(({ device }) => device) ?? [])];
  const bridges = interfaces.links
    .filter(({ name, kind }) => kind === 'bridge' && ofContainers.includes(name))
    .map(({ name }) => name);
  // The tunnel for forwarded ports has its own filter, and must leave no rule behind.
  const notLans = bridges.concat(family.transit?.device ?? []);
  return { baseline: withRoles(baseline, uplinks(config, family), notLans), docker };
}
