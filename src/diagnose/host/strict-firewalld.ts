/**
 * Finds the service addresses and forwarded ports of this host that firewalld rejects under `StrictForwardPorts`. Pure.
 */

import { problem } from '../../api/problems/catalogue.ts';
import { cause } from '../../api/problems/conclusions.ts';
import { permitAdvice, STRICT_FIREWALLD } from '../../api/problems/firewalld.ts';
import type { Problem } from '../../api/status.ts';
import type { Conclusion } from '../../api/why.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { servicePool } from '../../cluster/state/networks/service-addresses.ts';
import { type ForwardedPort, isEntry, isTarget } from '../../cluster/state/ports/forwarded-ports.ts';
import { type PortRange, singlePort, targetRange } from '../../config/ports.ts';
import {
  allRejectedPorts,
  portPermit,
  rejectedPorts,
  type StrictForwarding,
  type StrictHook,
} from '../../dataplane/firewall/strict-forwarding.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Catalog } from '../../services/catalog/catalog.ts';
import type { NetworkWithSlice } from '../../services/catalog/container-networks.ts';

type Uses = Pick<Catalog, 'settings' | 'services' | 'local'>;

/** Whether anything on this host depends on destination NAT. If not, firewalld need not be read. */
export function usesNat({ settings }: Uses, nodeId: NodeId): boolean {
  const ports = settings.ports?.list ?? [];
  return settings.balancedNetworks.length > 0 || ports.some((port) => natPorts(port, nodeId).length > 0);
}

export function strictProblems(strict: StrictForwarding, uses: Uses, nodeId: NodeId): readonly Problem[] {
  const ranges = uses.settings.ports?.list.flatMap((port) => natPorts(port, nodeId)) ?? [];
  const rejected = ranges.flatMap((range) => rejectedPorts(strict.forward, range));
  return [
    ...(rejected.length === 0 ? [] : [problem('firewalld-rejects-ports', portPermit(rejected))]),
    ...serviceProblems(strict.forward, uses, false),
    ...serviceProblems(strict.output, uses, true),
  ];
}

/** The conclusion of `why` if firewalld rejects a TCP port of a service address, or a ping; null if it permits that. */
export function serviceRejection(
  strict: StrictForwarding,
  host: string,
  network: Pick<NetworkWithSlice, 'range'>,
  { port, isForHost }: { readonly port: number | null; readonly isForHost: boolean },
): Conclusion | null {
  const hook = isForHost ? strict.output : strict.forward;
  const rejected = port === null ? allRejectedPorts(hook) : rejectedPorts(hook, singlePort('tcp', port));
  if (rejected.length === 0) return null;
  const traffic =
    port === null
      ? 'pings to service addresses, and the ports that it does not forward itself'
      : `TCP port ${port} of service addresses`;
  const permit = { unused: unusedServiceAddress(network), ports: [`${port ?? 'PORT'}/tcp`], isForHost };
  return cause(
    'firewall-here',
    `On ${host}, ${STRICT_FIREWALLD}, and rejects ${traffic}.`,
    `On ${host}: ${permitAdvice(permit)}`,
  );
}

/** An address that no service gets: the first of the network's pool. */
function unusedServiceAddress({ range }: Pick<NetworkWithSlice, 'range'>): Ip {
  return cidrBase(servicePool(range));
}

/**
 * The ports that this host translates: the forwarded port on an entry host, and the published port on a
 * target host.
 */
function natPorts(port: ForwardedPort, nodeId: NodeId): readonly PortRange[] {
  return [...(isEntry(port, nodeId) ? [port] : []), ...(isTarget(port, nodeId) ? [targetRange(port)] : [])];
}

/**
 * Reports the networks whose service addresses firewalld rejects. Only the administrator knows the ports of services,
 * so the advice is to permit each port with a firewalld forward-port rule for an unused service address. If one such
 * rule exists, all ports are assumed to be permitted.
 */
function serviceProblems(
  hook: StrictHook | null,
  { settings, services, local }: Uses,
  isForHost: boolean,
): readonly Problem[] {
  if (hook === null || allRejectedPorts(hook).length === 0) return [];
  const { named } = settings.networks;
  if (named.some((network) => hook.destinations.includes(unusedServiceAddress(network)))) return [];
  const hasClients = ({ id, hasHostAccess }: NetworkWithSlice): boolean =>
    isForHost
      ? hasHostAccess === true
      : (local ?? []).some(({ isRunning, networks }) => isRunning && networks.includes(id));
  const affected = named.filter(
    (network) => services.some((each) => each.network === network.id) && hasClients(network),
  );
  const [first] = affected;
  if (first === undefined) return [];
  return [
    problem('firewalld-rejects-services', {
      networks: affected.map(({ name }) => name),
      unused: unusedServiceAddress(first),
      isForHost,
      permitsSome: hook.permitted.length > 0,
    }),
  ];
}
