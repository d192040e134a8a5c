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
  const unserved = refused.filter((port) => !onRefused.some((socket) => socket.port === port));
  const stranded = unserved.length === 0 ? [] : strandedListeners(agent, container.id, ip, unserved);
  return [...onRefused, ...stranded, ...others.sort((a, b) => a.port - b.port)].slice(0, LISTENERS_MAX);
}

/** The sockets on these ports of the sidecars that a restart of `owner` has left in a namespace without its address. */
function strandedListeners(agent: LocalParts, owner: string, ip: Ip, ports: readonly number[]): Listeners {
  const { system } = agent.network;
  return agent.extras.engine.containers.flatMap(({ id, name, networkOwner, details }) => {
    if (networkOwner !== owner || !details?.pid) return [];
    const sidecar = { id, pid: details.pid };
    if (system.readNetworkStack(sidecar)?.addresses.includes(ip) !== false) return [];
    const sockets = system.boundSockets(sidecar, 'tcp') ?? [];
    return sockets
      .filter(({ port }) => ports.includes(port))
      .map((socket) => ({ ...socket, stranded: name }));
  });
}
