/** Lists the packet sockets of this network namespace, with which programs such as tcpdump capture traffic. */
import { readFileSync } from 'node:fs';
import { isSystemError } from '../../lib/errors.ts';

/** Matches a line of /proc/net/packet, and captures its columns `Proto` and `Iface`. */
const SOCKET = /^\S+ +\d+ +\d+ +([\da-f]{4}) +(\d+) /gm;

export interface PacketSocket {
  /** The EtherType that it receives; 3 for all. */
  readonly protocol: number;
  /** The interface to which it is bound; 0 for all. */
  readonly index: number;
}

export function readPacketSockets(): readonly PacketSocket[] {
  try {
    const lines = readFileSync('/proc/net/packet', 'utf8').matchAll(SOCKET);
    return Array.from(lines, ([, protocol, index]) => ({
      protocol: Number(`0x${protocol}`),
      index: Number(index),
    }));
  } catch (error) {
    // The file appears with the module af_packet.
    if (isSystemError(error, 'ENOENT')) return [];
    throw error;
  }
}
