/** Where a container of this host listens, to explain why it refuses connections. */
import { LISTENERS_MAX, type Listeners } from '../../api/why.ts';
import { type Ip, isLoopback } from '../../lib/net/ip.ts';
import type { LocalParts } from './agent-parts.ts';

/**
 * The listening TCP sockets of the container at `ip`, with the `refused` ports first. Undefined if no known container
 * has the address, or if its sockets cannot be read.
 */
export function listenersAt(agent: LocalParts, ip: Ip, refused: readonly number[]): Listeners | undefined {
  const { system } = agent.network;
  const { engine } = agent.extras;
  const container = engine.containers.find(({ endpoints }) =>
    endpoints.some(({ addresses }) => addresses.includes(ip)),
  );
  const sockets =
    container?.details && system.boundSockets({ id: container.id, pid: container.details.pid }, 'tcp');
  if (!sockets) return undefined;
  const onRefused = sockets.filter(({ port }) => refused.includes(port));
  const others = sockets.filter(({ address, port }) => !refused.includes(port) && !isLoopback(address));
  return [...onRefused, ...others.sort((a, b) => a.port - b.port)].slice(0, LISTENERS_MAX);
}
