/** Containers as their host reports them. */
import type { HostContainer } from '../../../../../src/cluster/rpc/queries/reports.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';

/** A container on the network `shop`. Without an address it is stopped. */
export function reported(name: string, address?: string, more: Partial<HostContainer> = {}): HostContainer {
  const unknown = { id: null, image: null, project: null, service: null, health: null, exitCode: null };
  const addresses = address === undefined ? [] : [toIp(address)];
  return {
    ...unknown,
    name,
    state: address === undefined ? 'stopped' : 'running',
    networks: [{ name: 'shop', kind: 'named', addresses, names: [name] }],
    ports: [],
    ...more,
  };
}
