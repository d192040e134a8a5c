/** Notes the containers of named networks that cannot tell IPv6 clients from their LAN, because Docker relays the connections. Pure. */
import { list } from '../../../api/problems/definition.ts';
import { ipFamily } from '../../../lib/net/ip.ts';
import type { ListedContainer } from '../../../runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../runtime/engine/engine.ts';
import { LABELS } from '../../../runtime/networks/network-driver.ts';
import { type HostRecord, isUnknown } from '../host-record.ts';

/** The sorted names of the containers that publish a port in IPv6, and have no IPv6 address to which Docker could translate it. */
export function relayedContainers(
  containers: readonly ListedContainer[],
  networks: readonly EngineNetwork[],
): readonly string[] {
  const internal = new Set(networks.filter((network) => network.internal).map(({ id }) => id));
  const hasIpv6 = ({ endpoints }: ListedContainer): boolean =>
    endpoints.some(
      ({ network, addresses }) => !internal.has(network) && addresses.some((ip) => ipFamily(ip) === 6),
    );
  return containers
    .filter((container) => container.summary?.isExposedInIpv6 && !hasIpv6(container))
    .map(({ name }) => name)
    .sort();
}

export function ipv6ClientNotes({ engine }: HostRecord): readonly string[] {
  // Podman has no relay.
  if (isUnknown(engine) || engine.value === null || engine.value.runtime !== undefined) return [];
  const { networks, relayed = [] } = engine.value;
  const named = networks.filter(({ labels, internal }) => LABELS.network in labels && !internal);
  const onNamed = new Set(named.flatMap(({ containers }) => containers));
  const affected = relayed.filter((name) => onNamed.has(name));
  if (affected.length === 0) return [];
  return [
    `IPv6 clients of the published ports of ${list(affected)} appear with the address of the network's gateway, because named networks are IPv4 only. ` +
      'That address passes allow-lists meant for your LAN. To keep their own, or to publish for IPv4 only, see "IPv6 clients" in docs/guides/proxies.md.',
  ];
}
