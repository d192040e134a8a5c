/** Tells whether the firewall's private-bridge filter drops a container's connection to another host. Pure. */
import { NETWORK_CAUSES } from '../../api/problems/network-conclusions.ts';
import type { Conclusion, WhyObservations } from '../../api/why.ts';
import { gatewayOf } from '../../cluster/state/networks/named-network.ts';
import type { Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { matchPacket, type Packet } from '../../dataplane/firewall/inspection/packet-match.ts';
import { parseNftRule } from '../../dataplane/firewall/rules/foreign/nft-rule.ts';
import { NFT_TABLE } from '../../dataplane/firewall/rules/main/ingress-filter.ts';
import { PRIVATE_BRIDGES_CHAIN } from '../../dataplane/firewall/rules/main/private-bridges.ts';
import { cidrBase, cidrContains } from '../../lib/net/cidr.ts';
import type { Topology } from '../topology/topology.ts';
import type { ForwardingPath } from './forwarding-path.ts';
import type { HostState } from './observations.ts';

/** Whether the kernel has the filter, and applies it to the interface on which the packet arrives. */
export function isFromPrivateBridge({ nftables }: Ruleset, packet: Packet): boolean {
  const chain = nftables.find(({ table, name }) => table === NFT_TABLE && name === PRIVATE_BRIDGES_CHAIN);
  const decisive = chain?.rules
    .filter((rule) => rule.startsWith('iifname '))
    .flatMap((rule) => parseNftRule(rule))
    .find(({ conditions }) => matchPacket(conditions, { ...packet, isForHost: false }) === 'yes');
  return decisive?.action.kind === 'drop';
}

/** The conclusion if the filter drops the connection; otherwise null. */
export function privateBridgeDenial(
  { allowedSources }: HostState,
  topology: Topology,
  { route, entered, isFromPrivateBridge }: ForwardingPath,
  { ip, owner }: WhyObservations,
): Conclusion | null {
  const { container, network } = route.endpoint;
  // An internal network, or one that hides the other host's subnet, stops the packet before the filter.
  if (!isFromPrivateBridge || network.internal || entered !== undefined) return null;
  if (owner.kind !== 'peer' || ip === cidrBase(owner.subnet) || ip === gatewayOf(owner.subnet)) return null;
  if (topology.endpointsOf(container).some(({ kind }) => kind === 'shared')) return null;
  if (allowedSources.some((range) => cidrContains(range, route.source))) return null;
  return NETWORK_CAUSES.privateBridge(container.name, network.name, ip, owner.name);
}
