/**
 * Works out what firewalld lacks to forward container traffic. Pure.
 *
 * Docker puts its bridges into the zone `docker`, so one policy for that zone permits their traffic. Other bridges
 * get a policy by address range. A policy for a zone would not match their traffic: Podman binds its subnets to the
 * zone `trusted`, which takes precedence.
 */

import { commandWord } from '../../../api/problems/definition.ts';
import type { FirewalldSteps, Flow, RangeSteps, ZoneSteps } from '../../../api/problems/firewalld.ts';
import { type Cidr, cidrCovers, hostCidr, parseCidr } from '../../../lib/net/cidr.ts';
import { parseIp } from '../../../lib/net/ip.ts';
import type { NftChain } from '../../../linux/firewall/nft/nft-chains.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallFamily,
  formerSubnets,
} from '../rules/config.ts';
import {
  BRIDGES_ZONE_NAME,
  FIREWALLD_TABLE,
  POLICY_NAME,
  policyChain,
  RANGES_POLICY_NAME,
} from '../rules/foreign/firewalld-policy.ts';
import type { Ruleset } from './evaluator.ts';

/** The rule with which firewalld assigns a bridge to Docker's zone. Version 2.5 has a second stage in between. */
const DOCKER_ZONE = /^iifname "([^"]+)" (?:jump|goto) filter_FWD_docker(?:_dispatch_stage2)?$/;
const ADDRESS_RULE = /^(ip6? [sd]addr [\da-f.:/]+ )+accept$/;
const PORT_RULE = /^(tcp|udp) dport ([\d-]+) accept$/;
/**
 * The chain in which firewalld 2 chooses zones and policies. Its only unconditional jump leads to the default zone.
 * Version 2.5 lacks it, and applies policies to unlisted interfaces too.
 */
const DISPATCH_CHAIN = 'filter_FORWARD_POLICIES';
const DEFAULT_ZONE = /^jump filter_FWD_(?!policy_)(\S+)$/;
/** The name prefix of every bridge that the container runtime creates for tsflannel. */
const OWN_PREFIX = 'tsfl';

export function firewalldChains({ nftables }: Ruleset): readonly NftChain[] {
  return nftables.filter(({ table }) => table === FIREWALLD_TABLE);
}

/** The bridges in Docker's zone. Here and below, `chains` are those of firewalld's table. */
export function dockerZoneBridges(chains: readonly NftChain[]): readonly string[] {
  return chains.flatMap(({ rules }) => rules).flatMap((rule) => DOCKER_ZONE.exec(rule)?.[1] ?? []);
}

/** The steps that open Docker's zone; null if all are done. */
export function dockerZoneSteps(
  chains: readonly NftChain[],
  missingBridges: readonly string[],
): FirewalldSteps | null {
  const hasPolicy = chains.some(({ name }) => name === policyChain(POLICY_NAME));
  if (hasPolicy && missingBridges.length === 0) return null;
  return { kind: 'docker-zone', newPolicy: hasPolicy ? null : POLICY_NAME, missingBridges };
}

/**
 * The steps that permit all of this host's flows; null if all are done. Flows that currently pass are included,
 * because the advised reload of firewalld discards the rules that Podman has added.
 */
export function rangeSteps(chains: readonly NftChain[], config: FirewallConfig): RangeSteps | null {
  const { families } = config;
  const accepts = chains.find(({ name }) => name === `${policyChain(RANGES_POLICY_NAME)}_allow`);
  const permitted = accepts?.rules.flatMap((rule) => flowOfRule(rule) ?? []) ?? [];
  const hasPods = families.some((family) => hasCniBridge(config, family));
  const wanted = [
    ...families.flatMap((family) => containerFlows(config, family)),
    // Include outbound connections: Podman permits them only until firewalld reloads, and the CNI plugins never do.
    ...families.flatMap(containerSubnets).map((subnet) => ({ from: subnet, to: null })),
    ...families.flatMap(inboundFlows),
  ];
  const flows = wanted.filter((flow) => !permitted.some((wider) => covers(wider, flow)));
  const zone = zoneSteps(chains, families, hasPods);
  if (flows.length === 0 && zone === null) return null;
  return {
    kind: 'ranges',
    policy: RANGES_POLICY_NAME,
    isNew: accepts === undefined,
    hasPods,
    zone,
    flows,
  };
}

/**
 * The steps that bind the bridges to a zone of their own; null if none are needed. firewalld 2.0 to 2.3 applies no
 * policy between two interfaces that no zone lists. The default zone is not used, because its option `forward` would
 * open the bridges to the LAN.
 */
function zoneSteps(
  chains: readonly NftChain[],
  families: readonly FirewallFamily[],
  hasPods: boolean,
): ZoneSteps | null {
  const dispatch = rulesOf(chains, DISPATCH_CHAIN);
  if (dispatch.length === 0) return null;
  const isBound = (name: string): boolean => dispatch.some((rule) => rule.startsWith(`iifname "${name}" `));
  const bridges = new Set(isBound(`${OWN_PREFIX}*`) ? [] : [`${OWN_PREFIX}+`]);
  for (const { bridge } of families)
    if (bridge !== undefined && !bridge.startsWith(OWN_PREFIX) && !isBound(bridge))
      bridges.add(commandWord(bridge, 'BRIDGE'));
  if (bridges.size === 0) return null;
  return {
    name: BRIDGES_ZONE_NAME,
    isNew: !chains.some(({ name }) => name === `filter_FWD_${BRIDGES_ZONE_NAME}`),
    bridges: [...bridges],
    ports: hasPods ? defaultZonePorts(chains) : [],
  };
}

/** The ports that the default zone opens to every sender. */
function defaultZonePorts(chains: readonly NftChain[]): readonly string[] {
  const [zone] = rulesOf(chains, DISPATCH_CHAIN).flatMap((rule) => DEFAULT_ZONE.exec(rule)?.[1] ?? []);
  return rulesOf(chains, `filter_IN_${zone}_allow`).flatMap((rule) => {
    const [, protocol, port] = PORT_RULE.exec(rule) ?? [];
    return port === undefined ? [] : `${port}/${protocol}`;
  });
}

function rulesOf(chains: readonly NftChain[], chain: string): readonly string[] {
  return chains.find(({ name }) => name === chain)?.rules ?? [];
}

function hasCniBridge({ engine }: FirewallConfig, { bridge }: FirewallFamily): boolean {
  if (bridge === undefined || DOCKER_BRIDGES.includes(bridge)) return false;
  return !engine?.networks.some(({ device }) => device === bridge);
}

/**
 * The flows to this host's containers from other containers. Traffic to peers' former subnets needs no flow here,
 * because the outbound flows of `rangeSteps` permit it.
 */
function containerFlows(config: FirewallConfig, family: FirewallFamily): readonly Flow[] {
  const shared = [family.network, ...formerSubnets(config, family)];
  const named = family.named?.local.map(({ range }) => ({ from: range, to: range })) ?? [];
  return [...flowsToShared(shared, family), ...named];
}

/**
 * The flows from allowed sources and from peers' own addresses. Each sender is listed, so that containers stay closed
 * to other machines while tsflannel's own rules are missing.
 */
function inboundFlows(family: FirewallFamily): readonly Flow[] {
  const { allowedSources = [], directSenders = [] } = family;
  return flowsToShared([...allowedSources, ...directSenders.map(hostCidr)], family);
}

/** The flows from each source to the shared network, and to this host's subnets from an earlier `Network` setting. */
function flowsToShared(sources: readonly Cidr[], family: FirewallFamily): readonly Flow[] {
  const former = containerSubnets(family).filter((subnet) => !cidrCovers(family.network, subnet));
  return [family.network, ...former].flatMap((to) => sources.map((from) => ({ from, to })));
}

function covers(wider: Flow, { from, to }: Flow): boolean {
  const coversDestination = wider.to === null || (to !== null && cidrCovers(wider.to, to));
  return coversDestination && cidrCovers(wider.from, from);
}

/**
 * The flow that a rule of the policy accepts; null for a rule that has no source, or other conditions than
 * addresses.
 */
function flowOfRule(rule: string): Flow | null {
  const from = ADDRESS_RULE.test(rule) ? rangeIn(rule, 'saddr') : null;
  return from === null ? null : { from, to: rangeIn(rule, 'daddr') };
}

/** The range that a rule compares the field with. nft prints a single address without its prefix length. */
function rangeIn(rule: string, field: 'saddr' | 'daddr'): Cidr | null {
  const text = new RegExp(` ${field} (\\S+)`).exec(rule)?.[1] ?? '';
  const single = parseIp(text);
  return single === undefined ? (parseCidr(text) ?? null) : hostCidr(single);
}
