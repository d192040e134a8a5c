/**
 * Reports the containers on named networks that see IPv6 clients with the gateway's address, because Docker's
 * userland proxy relays the connections. Such clients look as if they were on the LAN. Pure.
 */
import { list } from '../../../api/problems/definition.ts';
import { ipFamily } from '../../../lib/net/ip.ts';
import type { ListedContainer } from '../../../runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../runtime/engine/engine.ts';
import { LABELS } from '../../../runtime/networks/network-driver.ts';
import { type HostRecord, type Ipv6Publisher, isUnknown } from '../host-record.ts';

export function findIpv6Publishers(
  containers: readonly ListedContainer[],
  networks: readonly EngineNetwork[],
): readonly Ipv6Publisher[] {
  const internal = new Set(networks.filter((network) => network.internal).map(({ id }) => id));
  return containers
    .filter(({ summary }) => summary?.isExposedInIpv6)
    .map(({ name, endpoints }) => ({
      name,
      hasIpv6: endpoints
        .filter(({ network }) => !internal.has(network))
        .some(({ addresses }) => addresses.some((ip) => ipFamily(ip) === 6)),
    }));
}

export function ipv6ClientNotes({ engine, firewall }: HostRecord): readonly string[] {
  // Podman has no userland proxy like docker-proxy.
  if (isUnknown(engine) || engine.value === null || engine.value.runtime !== undefined) return [];
  const { networks, firewallBackend, ipv6Publishers = [] } = engine.value;
  const named = networks.filter(({ labels, internal }) => LABELS.network in labels && !internal);
  const onNamed = new Set(named.flatMap(({ containers }) => containers));
  const translatesIpv6 = firewallBackend === 'nftables' || mayUseIp6tables(firewall);
  const relayed = ipv6Publishers
    .filter(({ name, hasIpv6 }) => onNamed.has(name) && !(hasIpv6 && translatesIpv6))
    .map(({ name }) => name);
  if (relayed.length === 0) return [];
  return [
    `IPv6 clients of the published ports of ${list(relayed.sort())} appear with the address of the network's gateway, because Docker relays their connections. ` +
      'That address passes allow-lists meant for your LAN. "IPv6 clients" in docs/guides/proxies.md shows how to avoid that.',
  ];
}

/**
 * Whether Docker may have ip6tables on. Without ip6tables, which is off by default before Docker 27, Docker also
 * relays to a container that has IPv6.
 */
function mayUseIp6tables(firewall: HostRecord['firewall']): boolean {
  if (isUnknown(firewall)) return true;
  return firewall.value.iptables.some(({ family, filter }) => family === 6 && 'DOCKER' in filter);
}
