/** Tests whether a TCP port accepts connections. The connection is closed at once, and no data is sent. */
import { connect } from 'node:net';
import type { Ip } from '../lib/net/ip.ts';

/** `closed`: the connection was refused. `filtered`: there was no response, or an ICMP error. */
export type PortState = 'open' | 'closed' | 'filtered';

export interface PortProbe {
  readonly to: Ip;
  readonly port: number;
  /** The source address; by default the kernel chooses it. */
  readonly source?: Ip;
}

/** Never rejects. The port counts as filtered if the signal aborts first. */
export function probePort({ to, port, source }: PortProbe, signal: AbortSignal): Promise<PortState> {
  if (signal.aborted) return Promise.resolve('filtered');
  return new Promise((resolve) => {
    const socket = connect({ host: to, port, ...(source && { localAddress: source }) });
    const end = (state: PortState): void => {
      signal.removeEventListener('abort', abort);
      socket.destroy();
      resolve(state);
    };
    const abort = (): void => end('filtered');
    signal.addEventListener('abort', abort);
    socket.once('connect', () => end('open'));
    socket.once('error', ({ code }: NodeJS.ErrnoException) =>
      end(code === 'ECONNREFUSED' ? 'closed' : 'filtered'),
    );
  });
}
