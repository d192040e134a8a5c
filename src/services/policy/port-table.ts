/**
 * Describes the `bridge` table of networks with a policy. Pure.
 *
 * With `enforce`, it binds each address to the port and the MAC of its container, so that neither a neighbour
 * nor the address's next owner has that container's permissions. With `audit`, neighbours are still bridged,
 * and it records their traffic. On all networks, it also keeps requests from an address's next owner (reuse/).
 */

import { BRIDGE_PREFIX, bridgeOf } from '../../cluster/state/networks/named-network.ts';
import { dnsAddressOf } from '../../config/domain.ts';
import { CLIENT_PORT_MIN } from '../../dataplane/firewall/rules/common/mid-stream.ts';
import { type FrameMatch, isEnforced } from '../../dataplane/firewall/rules/restricted/restriction-tables.ts';
import { mergeCidrs } from '../../lib/net/cidr-set.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';
import { BRIDGE_FORWARD, BRIDGE_POSTROUTING, BRIDGE_PREROUTING } from '../../linux/firewall/hooks.ts';
import { nftName } from '../../linux/firewall/interface-names.ts';
import { hasMark, MARKS } from '../../linux/firewall/marks.ts';
import {
  baseChain,
  type NamedSet,
  type ObjectName,
  regularChain,
  type Table,
} from '../../linux/firewall/nft/nft-description.ts';
import { anyOf, expiringSet, growingSet, hashSet, intervalSet } from '../../linux/firewall/nft/nft-text.ts';
import type { NetworkWithSlice } from '../catalog/container-networks.ts';
import { ATTEMPT_RECORD } from './attempt-record.ts';
import { INPUT_PORT, OUTPUT_PORT, portNumber } from './port-numbers.ts';
import { type OwnerPorts, ownerPortRules } from './reuse/reuse-tables.ts';

/**
 * A container on its bridge port. The port's index is unique until the next boot, whereas Podman reuses names. A saved
 * ruleset outlasts a boot, and then Docker's ports have other names, and Podman's containers other MACs.
 */
export interface Binding {
  readonly port: number;
  readonly portName: string;
  readonly mac: Mac;
  readonly address: Ip;
}

type Networks = readonly NetworkWithSlice[];

/** The most (bridge port, address) pairs whose ARP requests are counted. Requests of further pairs are not dropped. */
const ARP_REQUESTS_MAX = 4_096;
const IS_EARLY_ARP_REQUEST = `update @tsf-arp-requests { ${INPUT_PORT} . arp daddr ip limit rate 1/hour burst 2 packets }`;
const FROM_PORT = `iifname . ${INPUT_PORT}`;
const TO_PORT = `oifname . ${OUTPUT_PORT}`;

export function portTables(
  networks: Networks,
  bindings: readonly Binding[],
  match: FrameMatch,
  owners: OwnerPorts = new Map(),
): readonly Table[] {
  const enforced = networks.filter(isEnforced);
  const audited = networks.filter((network) => !isEnforced(network));
  const parts = [
    ...(enforced.length > 0 ? [bindingRules(enforced, bindings, match)] : []),
    ...(audited.length > 0 ? [auditRules(audited, match)] : []),
    // Beside a policy this part stays even if it is empty, because a change of hooks would lose the audit's records.
    ...(networks.length > 0 || owners.size > 0 ? [ownerPortRules(owners)] : []),
  ];
  if (parts.length === 0) return [];
  return [
    {
      family: 'bridge',
      sets: parts.flatMap(({ sets }) => sets),
      chains: parts.flatMap(({ chains }) => chains),
    },
  ];
}

function bindingRules(
  networks: Networks,
  bindings: readonly Binding[],
  match: FrameMatch,
): Omit<Table, 'family'> {
  const setOf = (name: ObjectName, type: string, key: (binding: Binding) => string): NamedSet =>
    growingSet(name, type, bindings.map(key));
  const ofHost = networks.flatMap(({ gateway, range }) => [gateway, dnsAddressOf(range)]);
  const sets = [
    setOf(
      'tsf-bindings',
      'ifname . iface_index . ether_addr . ipv4_addr',
      (one) => `${portKey(one)} . ${one.mac} . ${one.address}`,
    ),
    setOf('tsf-bound-ports', 'ifname . iface_index', portKey),
    setOf('tsf-macs', 'ether_addr', ({ mac }) => mac),
    setOf('tsf-addresses', 'ipv4_addr', ({ address }) => address),
    hashSet('tsf-host', 'ipv4_addr', ofHost),
    rangeSet('tsf-ranges', networks),
    expiringSet('tsf-arp-requests', 'iface_index . ipv4_addr', ARP_REQUESTS_MAX, 'timeout 5s'),
    intervalSet('tsf-slices', 'ipv4_addr', mergeCidrs(networks.map(({ slice }) => slice))),
  ];
  const chains = [
    // A container that the agent does not know yet can reach only the host, DNS and external networks.
    regularChain('tsf-unbound', [
      'ether saddr @tsf-macs drop',
      'ip saddr @tsf-addresses drop',
      'arp saddr ip @tsf-addresses drop',
      // Drop early ARP requests, so that the container queues its first packets instead of losing them. After three
      // requests its kernel would fail them with "No route to host", so the third gets a response, and TCP keeps
      // retrying.
      `arp daddr ip @tsf-ranges arp daddr ip != @tsf-host ${IS_EARLY_ARP_REQUEST} drop`,
      'ip daddr @tsf-ranges ip daddr != @tsf-host drop',
      // Drop frames tagged with VLAN 0: the host treats them as untagged, but the rules above do not match them.
      'ether type { 0x8100, 0x88a8 } @ll,112,16 & 0xfff == 0x0 drop',
    ]),
    baseChain('tsf-prerouting', BRIDGE_PREROUTING.senders, [
      `${FROM_PORT} . ether saddr . ip saddr @tsf-bindings accept`,
      `${FROM_PORT} . ether saddr . arp saddr ip @tsf-bindings accept`,
      dropAtBoundPort(FROM_PORT, 'ibrname', match),
      `${fromPortOf(networks, match)} goto tsf-unbound`,
    ]),
    baseChain('tsf-postrouting', BRIDGE_POSTROUTING.receivers, [
      `${TO_PORT} . ether daddr . ip daddr @tsf-bindings accept`,
      'ether type arp accept',
      dropAtBoundPort(TO_PORT, 'obrname', match),
      // Drop only packets for this host's slices: if the uplink is a bridge, packets for other hosts pass this hook
      // too.
      `${hasMark(MARKS.sameNetwork)} ip daddr @tsf-slices drop`,
    ]),
  ];
  return { sets, chains };
}

/**
 * The rules that record bridged traffic in an audit. They record permitted traffic too, which the agent filters out.
 * There is no conntrack here, so TCP and UDP port numbers tell which side is the client.
 */
function auditRules(networks: Networks, match: FrameMatch): Omit<Table, 'family'> {
  const record = `goto ${ATTEMPT_RECORD.chain.name}`;
  const chains = [
    ATTEMPT_RECORD.chain,
    regularChain('tsf-bridged', [
      'ip daddr != @tsf-audited ip daddr != 224.0.0.0/3 accept',
      'ip frag-off & 0x1fff != 0x0 accept',
      `tcp flags syn / syn,ack ${record}`,
      `tcp sport >= ${CLIENT_PORT_MIN} tcp dport < ${CLIENT_PORT_MIN} ${record}`,
      `udp sport < ${CLIENT_PORT_MIN} udp dport >= ${CLIENT_PORT_MIN} accept`,
      `ip protocol != tcp ${record}`,
    ]),
    baseChain('tsf-forward', BRIDGE_FORWARD.neighbours, [
      // Skip the packets that the `ip` table has already seen and marked, as it does with br_netfilter.
      `${hasMark(MARKS.sameNetwork)} accept`,
      `${fromPortOf(networks, match)} ip saddr @tsf-audited goto tsf-bridged`,
    ]),
  ];
  return { sets: [rangeSet('tsf-audited', networks), ...ATTEMPT_RECORD.sets], chains };
}

/**
 * Drops the frames of a bound port. Foreign bridges are exempt where the kernel can tell them apart, because a saved
 * ruleset outlasts a boot, and Podman may then give the same name and index to an unrelated container's port.
 */
function dropAtBoundPort(port: string, bridge: 'ibrname' | 'obrname', match: FrameMatch): string {
  const drop = `${port} @tsf-bound-ports drop`;
  return match === 'bridge' ? `meta ${bridge} "${BRIDGE_PREFIX}*" ${drop}` : drop;
}

function portKey({ portName, port }: Binding): string {
  return `${nftName(portName)} . ${portNumber(port)}`;
}

function fromPortOf(networks: Networks, match: FrameMatch): string {
  return match === 'bridge' ? `meta ibrname ${anyOf(networks.map(bridgeOf))}` : 'iifname "veth*"';
}

function rangeSet(name: ObjectName, networks: Networks): NamedSet {
  return intervalSet(name, 'ipv4_addr', mergeCidrs(networks.map(({ range }) => range)));
}
