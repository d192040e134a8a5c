/**
 * Finds the interfaces of containers that a CNI runtime, such as Nomad or a kubelet, keeps on a network of its own.
 * The gateway filter does not take them for clients. They do not pass the ingress filter. Pure.
 */

import { groupBy } from '../../../lib/collections/group-by.ts';
import { bridgeRanges } from '../../../lib/net/bridges.ts';
import { type Cidr, cidrOf, cidrSize } from '../../../lib/net/cidr.ts';
import { uplinksOf } from '../../../lib/net/uplinks.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { isContainerBridge } from '../rules/common/bridged-frames.ts';
import type { FirewallConfig, LocalBridges } from '../rules/config.ts';
import type { SourceNat } from '../rules/foreign/source-nat.ts';
import { isCardName } from '../rules/iptables/routing-filter.ts';
import { isContainerPort, isMatchedBy } from '../rules/main/local-bridges.ts';
import { PRIVATE_CNI_BRIDGES } from '../rules/main/private-bridges.ts';
import { listedSources, namesSourceIn } from './listed-sources.ts';
import type { HostInterfaces } from './routing-zones.ts';

/** The usual names of CNI bridges. They are always matched, so that a first container does not wait for the agent. */
const BRIDGE_NAMES: readonly string[] = ['cbr0', 'kube-bridge', ...PRIVATE_CNI_BRIDGES];
const BRIDGE_PREFIXES: readonly string[] = ['cni'];
/**
 * The interface prefixes of pods without a bridge: Azure, Calico, Cilium (two prefixes), AWS, GKE and the plugin
 * `ptp`.
 */
const POD_PREFIXES: readonly string[] = ['azv', 'cali', 'cilium_', 'lxc', 'eni', 'gke', 'veth'];
const PTP_PREFIXES: readonly string[] = ['veth'];

const PAIR_KINDS: readonly (string | null)[] = ['veth', 'netkit'];
/** The kinds of interface behind which there may be pods and other machines alike. */
const SHARED_KINDS: readonly (string | null)[] = ['openvswitch', 'ipvlan', 'macvlan'];
/** Matches the bridges of system containers, which count as machines of their own. */
const LXC_BRIDGE = /^(lxc|lxd|incus)br/;

type HostLink = HostInterfaces['links'][number];

export interface LinkFacts {
  readonly config: FirewallConfig;
  readonly interfaces: HostInterfaces;
  readonly sourceNat: readonly SourceNat[];
  readonly hasKubelet: boolean;
}

export interface CniLinks {
  /** Matches the interfaces behind which there are only containers. */
  readonly certain: LocalBridges;
  /** The interfaces that may lead to a kubelet's pods, and also to other machines. */
  readonly uncertain: readonly string[];
}

/** An interface from which the host routes packets, with its bridge ports and subnets. */
export interface RoutedLink extends HostLink {
  readonly ports: readonly HostLink[];
  /** The subnets of its addresses, without single addresses. */
  readonly ranges: readonly Cidr[];
}

export function routedLinks({ links, addresses }: HostInterfaces): readonly RoutedLink[] {
  const ports = groupBy(links, ({ master }) => master);
  const global = groupBy(
    addresses.filter(({ scope }) => scope === 'global'),
    ({ iface }) => iface,
  );
  const bridges = new Set<number | null>(
    links.filter(({ kind }) => kind === 'bridge').map(({ index }) => index),
  );

  return links
    .filter(({ master, loopback }) => !loopback && !bridges.has(master))
    .map((link) => {
      const ranges = global.get(link.name)?.map(({ ip, prefixLength }) => cidrOf(ip, prefixLength));
      return {
        ...link,
        ports: ports.get(link.index) ?? [],
        ranges: [...new Set(ranges)].filter((range) => cidrSize(range) > 1n),
      };
    });
}

export function findCniLinks(facts: LinkFacts): CniLinks {
  const { config, sourceNat, hasKubelet } = facts;
  const links = routedLinks(facts.interfaces).filter(({ name }) => !isContainerBridge(config, name));
  const usual = {
    names: BRIDGE_NAMES,
    prefixes: [...BRIDGE_PREFIXES, ...podPrefixes(facts)],
    // Exclude LXC's bridge lxcbr0, which would match Cilium's prefix `lxc`.
    exceptions: hasKubelet ? ['lxcbr0'] : [],
  };
  const ofCni = sourceNat.filter(({ runtime }) => runtime === 'cni' || runtime === 'kubernetes');

  const hasUsualName = ({ name }: RoutedLink): boolean => isMatchedBy(usual, name);
  const isUplink = ({ name }: RoutedLink): boolean => uplinksOf(config).includes(name);
  const isOfCni = (link: RoutedLink): boolean =>
    link.kind === 'bridge'
      ? isMatchedBy({ ...usual, prefixes: BRIDGE_PREFIXES }, link.name) || isMasqueraded(link)
      : PAIR_KINDS.includes(link.kind) && (hasUsualName(link) || isMasqueraded(link));
  const isMasqueraded = ({ ranges }: RoutedLink): boolean =>
    ofCni.some((rule) => namesSourceIn(rule, ranges));

  const candidates = links.filter(({ name }) => isMatchable(name) && !LXC_BRIDGE.test(name));
  const certain = new Set(candidates.filter((link) => isOfCni(link) && isPrivate(link) && !isUplink(link)));
  const uncertain = candidates.filter(
    (link) => hasKubelet && !certain.has(link) && (isOfCni(link) || (mayHavePods(link) && !isUplink(link))),
  );

  const exceptions = namesOf(links.filter((link) => hasUsualName(link) && !certain.has(link)));
  return {
    certain: {
      names: [...usual.names, ...namesOf([...certain].filter((link) => !hasUsualName(link)))],
      // Match no prefixes if an exception has a name that nft cannot express, because a prefix would then
      // match that interface too.
      prefixes: exceptions.every(isMatchable) ? usual.prefixes : [],
      exceptions: [...usual.exceptions, ...exceptions.filter(isMatchable)],
    },
    uncertain: namesOf(uncertain),
  };
}

/**
 * The interface prefixes of this host's pods that have no bridge. Without a kubelet, the only sign of the plugin
 * `ptp` is a CNI masquerade rule for an address outside all bridges' ranges.
 */
function podPrefixes({ interfaces, sourceNat, hasKubelet }: LinkFacts): readonly string[] {
  if (hasKubelet) return POD_PREFIXES;

  const bridged = bridgeRanges(interfaces).map(({ range }) => range);
  const isUnbridged = (rule: SourceNat): boolean =>
    rule.runtime === 'cni' && listedSources(rule).length > 0 && !namesSourceIn(rule, bridged);
  return sourceNat.some(isUnbridged) ? PTP_PREFIXES : [];
}

/**
 * Whether only containers are behind the interface. A veth with a subnet leads to a network, and not to one
 * container.
 */
function isPrivate({ kind, ports, ranges }: RoutedLink): boolean {
  return kind === 'bridge' ? ports.every(isContainerPort) : ranges.length === 0;
}

function mayHavePods({ name, kind, ports, ranges }: RoutedLink): boolean {
  if (kind === 'bridge') return ports.some(isContainerPort);
  return !isCardName(name) && (PAIR_KINDS.includes(kind) ? ranges.length === 0 : SHARED_KINDS.includes(kind));
}

function namesOf(links: readonly RoutedLink[]): readonly string[] {
  return links.map(({ name }) => name).sort();
}
