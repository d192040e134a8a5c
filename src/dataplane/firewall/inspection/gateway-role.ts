/** Decides whether a host is a gateway, which is one with source NAT for other machines, and which gateway filter it gets. Pure. */
import { bridgeRanges } from '../../../lib/net/bridges.ts';
import { hostCidr } from '../../../lib/net/cidr.ts';
import { KUBELET_CHAIN } from '../../../linux/firewall/iptables/iptables-variant.ts';
import { type FirewallFamily, formerSubnets } from '../rules/config.ts';
import type { Condition } from '../rules/foreign/foreign-rule.ts';
import { isForBridge, type SourceNat } from '../rules/foreign/source-nat.ts';
import type { GatewayNeeds } from '../rules/main/gateway-filter.ts';
import { findLocalBridges, isMatchedBy } from '../rules/main/local-bridges.ts';
import { isNetworkBridge } from '../rules/networks/bridge-filter.ts';
import { admittedClients, type ClientFacts } from './admitted-clients.ts';
import { type CniLinks, findCniLinks, type LinkFacts, type RoutedLink, routedLinks } from './cni-links.ts';
import { isOnlyForSourcesIn, namesSourceIn } from './listed-sources.ts';
import type { HostInterfaces } from './routing-zones.ts';

export interface GatewayFacts extends ClientFacts {
  readonly interfaces: HostInterfaces;
  /** Whether pods use this host's subnet. */
  readonly hasPods: boolean;
}

export interface GatewayPlan {
  /** What the gateway filter is built from; `open` if all clients are admitted, and null on a host of pods. */
  readonly filter: GatewayNeeds | 'open' | null;
  /**
   * Whether the chains of nftables have to be read. They can only narrow what iptables admits, so hosts where
   * iptables admits no client skip them.
   */
  readonly needsNativeChains: boolean;
}

export interface GatewayRole {
  readonly cniLinks: CniLinks;
  /** The interfaces that may lead to other machines. */
  readonly clientLinks: readonly RoutedLink[];
  /** The source NAT that may apply to those machines. */
  readonly clientNat: readonly SourceNat[];
}

export function planGateway(facts: GatewayFacts): GatewayPlan {
  const { config, family, interfaces, rules, ingress } = facts;
  const hasKubelet = rules.tables.filter.has(KUBELET_CHAIN);
  const { cniLinks, clientNat } = gatewayRole(
    { config, interfaces, sourceNat: rules.sourceNat.rules, hasKubelet },
    family,
  );

  // Pods on the cluster's network are meant to be reachable, so their host gets no gateway filter unless it has the
  // ingress filter.
  const servesPods =
    facts.hasPods || config.masqueradesPods || (hasKubelet && !hasOwnPodNetwork(facts, cniLinks));
  if (config.flannelRules || (servesPods && !ingress.filterSubnet))
    return { filter: null, needsNativeChains: false };

  const isGateway = clientNat.length > 0 || !rules.sourceNat.isComplete;
  const clients = isGateway ? admittedClients(facts) : [];
  const possiblePods = ingress.filterSubnet ? [] : cniLinks.uncertain.map((name) => ({ in: name }));
  return {
    filter: clients
      ? { isGateway, admitted: [...clients, ...possiblePods], cniLinks: cniLinks.certain }
      : 'open',
    needsNativeChains: clients?.length !== 0,
  };
}

export function gatewayRole(facts: LinkFacts, family: FirewallFamily): GatewayRole {
  const { config, interfaces, sourceNat } = facts;
  const cniLinks = findCniLinks(facts);
  const localBridges = findLocalBridges(config, interfaces.links);
  const isOfContainers = (name: string): boolean =>
    isNetworkBridge(name) || isMatchedBy(localBridges, name) || isMatchedBy(cniLinks.certain, name);

  const links = routedLinks(interfaces);
  const clientLinks = links.filter(({ name }) => !isOfContainers(name));
  const clientRanges = clientLinks.flatMap(({ ranges }) => ranges);
  const ownRanges = [
    family.network,
    ...formerSubnets(config, family),
    ...(family.named?.local.map(({ range }) => range) ?? []),
    ...links.filter(({ name }) => isOfContainers(name)).flatMap(({ ranges }) => ranges),
    ...interfaces.addresses.map(({ ip }) => hostCidr(ip)),
  ];
  const engineBridges = config.engine?.networks.flatMap(({ device }) => device ?? []) ?? [];

  const excludesClients = ({ field, values, isNegated }: Condition): boolean => {
    if (isNegated || values === null) return false;
    if (field === 'state') return values.join() === 'dnat';
    return field === 'in' && values.every((name) => !name.endsWith('*') && isOfContainers(name));
  };
  const isForClients = (rule: SourceNat): boolean => {
    // Ignore a container runtime's rule, unless its source lies in a client range: a runtime also masquerades the
    // virtual machines or the LAN on one of its bridges.
    const isOfRuntime = (rule.runtime !== null || isForBridge(rule, engineBridges)) && !isForAnySender(rule);
    if (isOfRuntime && !namesSourceIn(rule, clientRanges)) return false;
    return !isOnlyForSourcesIn(rule, ownRanges) && !rule.conditions.some(excludesClients);
  };
  return { cniLinks, clientLinks, clientNat: sourceNat.filter(isForClients) };
}

/** Whether a rule applies to any sender, like `! -o docker0 -j MASQUERADE`. Docker's own rules name a source. */
function isForAnySender({ conditions }: SourceNat): boolean {
  const leavesBridge = conditions.some(({ field, isNegated }) => field === 'out' && isNegated);
  return leavesBridge && conditions.every(({ isNegated }) => isNegated);
}

/**
 * Whether the kubelet's pods use another network than this host's subnet: the subnet already has a bridge or a
 * runtime's network, or a CNI bridge has its own range. Otherwise the pods may use the subnet without a bridge, or get
 * it when the first pod starts.
 */
function hasOwnPodNetwork({ config, family, interfaces }: GatewayFacts, { certain }: CniLinks): boolean {
  if (family.bridge !== undefined) return true;
  if (config.engine?.networks.some(({ subnets }) => subnets.includes(family.subnet))) return true;
  return bridgeRanges(interfaces).some(({ bridge }) => isMatchedBy(certain, bridge));
}
