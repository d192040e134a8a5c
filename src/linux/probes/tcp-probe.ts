/** Tests whether a TCP port accepts connections. The connection is closed at once, and no data is sent. */
import { connect } from 'node:net';
import type { Ip } from '../../lib/net/ip.ts';

/**
 * The state of a port. `closed`: the connection was refused. `filtered`: there was no response, or an ICMP
 * error.
 */
export type PortState = 'open' | 'closed' | 'filtered';

export interface PortProbe {
  readonly to: Ip;
  readonly port: number;
  /** The source address; by default the kernel chooses it. */
  readonly source?: Ip;
  /** The source port, which is used if it is free. */
  readonly sourcePort?: number;
}

/**
 * Connects to a port, and returns its state. The port counts as filtered if the signal aborts first. Never
 * rejects.
 */
export function probePort(probe: PortProbe, signal: AbortSignal): Promise<PortState> {
  const { sourcePort, ...anyPort } = probe;
  const { to, port, source } = probe;
  if (signal.aborted) return Promise.resolve('filtered');
  return new Promise((resolve) => {
    const socket = connect({
      host: to,
      port,
      ...(source && { localAddress: source }),
      ...(sourcePort && { localPort: sourcePort }),
    });
    const end = (state: PortState | Promise<PortState>): void => {
      signal.removeEventListener('abort', abort);
      socket.destroy();
      resolve(state);
    };
    const abort = (): void => end('filtered');
    signal.addEventListener('abort', abort);
    socket.once('connect', () => end('open'));
    socket.once('error', ({ code }: NodeJS.ErrnoException) => {
      const isTaken = sourcePort !== undefined && (code === 'EADDRINUSE' || code === 'EADDRNOTAVAIL');
      end(isTaken ? probePort(anyPort, signal) : code === 'ECONNREFUSED' ? 'closed' : 'filtered');
    });
  });
}
