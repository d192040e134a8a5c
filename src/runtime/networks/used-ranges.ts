/** Reads the ranges that a new address of docker0 must avoid. The result serves as advice, so a source that fails is skipped. */
import { type Cidr, cidrBase, cidrLength, cidrOf } from '../../lib/net/cidr.ts';
import { ipAdd } from '../../lib/net/ip.ts';
import type { System } from '../../linux/system.ts';
import { readEngineInfo, readNetworks } from '../engine/engine.ts';
import { EngineClient } from '../engine/engine-client.ts';
import { type EngineSocket, isEngineRunning } from '../engine/engine-socket.ts';
import { BIP_RANGES } from './free-bip.ts';

/**
 * The shortest prefix of a route that counts as a used range. Wider routes are default routes, or the two /1 routes
 * with which a VPN overrides the default route.
 */
const ROUTE_LENGTH_MIN = 8;

export async function readUsedRanges(
  system: Pick<System, 'openKernel'>,
  socket: EngineSocket,
): Promise<readonly Cidr[]> {
  const results = await Promise.allSettled([rangesOfKernel(system), rangesOfDocker(socket)]);
  return results.flatMap((result) => (result.status === 'fulfilled' ? result.value : []));
}

async function rangesOfKernel(system: Pick<System, 'openKernel'>): Promise<readonly Cidr[]> {
  await using kernel = system.openKernel();
  const { addresses, routes } = await kernel.read();
  const foreign = await Promise.all(BIP_RANGES.map((range) => kernel.foreignRoutes(range)));
  // Also look up an address of each range, because a route lookup finds routes in a VPN's own routing table too.
  const matched = await kernel.match(BIP_RANGES.map((range) => ipAdd(cidrBase(range), 1)));
  const destinations = [...routes, ...foreign.flat(), ...matched].flatMap((route) => route?.dst ?? []);
  return [
    ...addresses.map(({ ip, prefixLength }) => cidrOf(ip, prefixLength)),
    ...destinations.filter((range) => cidrLength(range) >= ROUTE_LENGTH_MIN),
  ];
}

async function rangesOfDocker(socket: EngineSocket): Promise<readonly Cidr[]> {
  if (!(await isEngineRunning(socket))) return [];
  using client = await EngineClient.connect(socket.path);
  const { addressPools } = await readEngineInfo(client);
  const networks = await readNetworks(client);
  return [...(addressPools ?? []), ...networks.flatMap(({ subnets }) => subnets)];
}
