/** Says why a running container refuses connections to a TCP port. Pure. */
import type { Container } from '../../api/applications.ts';
import { cause } from '../../api/problems/conclusions.ts';
import { strandedServer } from '../../api/problems/container-conclusions.ts';
import { commandWord, list } from '../../api/problems/definition.ts';
import type { Conclusion, Listeners } from '../../api/why.ts';
import { type Ip, isLoopback } from '../../lib/net/ip.ts';

/** Whether a socket is bound to the address and port. One at `::` counts for IPv4 too. */
export function listensAt(listeners: Listeners, ip: Ip, port: number | null): boolean {
  const accepting: readonly string[] = [ip, '::', ...(ip.includes(':') ? [] : ['0.0.0.0'])];
  return listeners.some((each) => each.port === port && !each.stranded && accepting.includes(each.address));
}

/**
 * Why a container refuses connections to a port; null if it listens there. `ip` is the address that was
 * tried, and `listeners` is undefined if the container's host has not reported them.
 */
export function refusal(
  server: Container,
  ip: Ip | null,
  port: number,
  listeners: Listeners | undefined,
): Conclusion | null {
  const onPort = (listeners ?? []).filter((each) => each.port === port);
  const [sidecar] = onPort.map(({ stranded }) => stranded);
  if (sidecar !== undefined) return strandedServer(sidecar, server, port);

  const subject = `${server.name} on ${server.node.name}`;
  const bound = onPort.map(({ address }) => address);
  const wildcard = ip?.includes(':') ? '::' : '0.0.0.0';
  if (bound.some((address) => address === ip || address === wildcard)) return null;
  // A socket at :: may or may not accept IPv4, because the kernel's list of sockets does not show IPV6_V6ONLY.
  if (bound.some((address) => address === '::'))
    return cause(
      'port-closed',
      `${subject} refused IPv4 connections to TCP port ${port}. It listens there at ::, and that socket may be IPv6-only.`,
      'If it was starting, let the client retry. Otherwise configure its program to listen on 0.0.0.0 too.',
    );
  if (bound.length > 0)
    return cause(
      'port-closed',
      `${subject} listens on TCP port ${port} only at ${list(bound)}, and so refuses connections to ${ip}.`,
      `Configure its program to listen on ${wildcard}.`,
    );

  const closed = `${subject} is running, but did not listen on TCP port ${port}.`;
  const published = server.ports.find((each) => each.protocol === 'tcp' && each.hostPort === port);
  if (published !== undefined && published.port !== port)
    return cause(
      'port-closed',
      `${closed} That is the port that its host publishes.`,
      `Between containers, use port ${published.port}.`,
    );
  const isForUdp = server.ports.some(
    (each) => each.protocol === 'udp' && [each.port, each.hostPort].includes(port),
  );
  if (isForUdp && !server.ports.some((each) => each.protocol === 'tcp' && each.port === port))
    return cause(
      'port-closed',
      `${closed} It publishes that port only for UDP.`,
      `For UDP, add /udp to the port.`,
    );
  if (listeners === undefined)
    return cause('port-closed', closed, 'Check the port, and that the program listens on all addresses.');
  const open = new Set(
    listeners
      .filter(({ address, stranded }) => !isLoopback(address) && !stranded)
      .map((each) => `${each.port}`),
  );
  if (open.size > 0)
    return cause(
      'port-closed',
      `${closed} It listens on ${list([...open])}.`,
      'Correct the port in the client or in the server.',
    );
  return cause(
    'port-closed',
    `${closed} It has no open TCP port, and may still be starting.`,
    `Let the client retry, or run "docker logs ${commandWord(server.name, 'CONTAINER')}" on ${server.node.name}.`,
  );
}
