/**
 * Sends one ICMP echo request by the route that any packet of this host takes, and waits for the reply. It
 * serves `tsflannel ping`, `why`, the MTU check of `join`, and the checks for clones and for absent hosts,
 * but not the selection of paths.
 */
import { randomBytes, randomInt } from 'node:crypto';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { decodeReply, encodeRequest, NONCE_BYTES, shortestEcho } from './echo.ts';
import { openProbeSocket } from './probe-socket.ts';

export interface PingOptions {
  readonly source: Ip;
  readonly to: Ip;
  /** The length of the IP packet, which is never fragmented; null for the shortest. */
  readonly length: number | null;
  readonly waitMs: number;
  readonly signal: AbortSignal;
}

/**
 * The result of a ping. `silent`: no response came. `unsent`: there is no route, or the packet is longer than the link
 * allows. `unable`: no raw socket could be opened.
 */
export type PingResult =
  { readonly kind: 'answered'; readonly rttMs: number } | { readonly kind: 'silent' | 'unsent' | 'unable' };

export async function pingOnce({ source, to, length, waitMs, signal }: PingOptions): Promise<PingResult> {
  const identifier = randomInt(1, 0x1_0000);
  const nonce = randomBytes(NONCE_BYTES);
  return await new Promise((resolve) => {
    let sentAtMs = 0;
    const end = (result: PingResult): void => {
      clearTimeout(timer);
      signal.removeEventListener('abort', giveUp);
      socket?.close();
      resolve(result);
    };
    const giveUp = (): void => end({ kind: 'silent' });
    const receive = (): boolean => {
      for (const { from, datagram } of socket?.received() ?? []) {
        const reply = from === to ? decodeReply(ipFamily(to), datagram) : null;
        if (reply === null || !reply.nonce.equals(nonce)) continue;
        end({ kind: 'answered', rttMs: performance.now() - sentAtMs });
        return true;
      }
      return false;
    };
    // Read the socket once more before giving up: after a stall of this process, the timer fires before a waiting
    // reply is read.
    const timer = setTimeout(() => receive() || giveUp(), waitMs);
    signal.addEventListener('abort', giveUp, { once: true });
    const socket = openProbeSocket({ source, routing: null, identifier, onReadable: receive });
    if (socket === null) return end({ kind: 'unable' });
    sentAtMs = performance.now();
    const family = ipFamily(to);
    const echo = { identifier, sequence: 1, nonce, length: length ?? shortestEcho(family) };
    if (!socket.send(to, encodeRequest(family, echo))) return end({ kind: 'unsent' });
  });
}
