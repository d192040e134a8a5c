/**
 * Sends a TCP SYN or a ping with the IPv4 address of a container of this host as its source. The reply is forwarded to the
 * container, which ignores or resets it, so the result is read from conntrack. No handshake completes, so the server's
 * application sees nothing.
 */
import { randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { internetChecksum } from '../../lib/net/checksum.ts';
import { type Ip, ipToBytes } from '../../lib/net/ip.ts';
import { KernelError } from '../kernel.ts';
import { CT_STATUS, IP_PROTOCOL, type Tuple } from '../netlink/conntrack/conntrack.ts';
import { findConntrackEntry } from '../netlink/conntrack/conntrack-table.ts';
import { ADDRESS_FAMILY, IPPROTO_RAW, Socket } from '../syscalls/socket.ts';
import { nextProbePort, PROBE_PORTS } from './probe-ports.ts';

export interface ContainerProbe {
  readonly from: Ip;
  readonly to: Ip;
  /** The TCP port; null for a ping. */
  readonly port: number | null;
}

/**
 * The result of a probe. `reset`: the port is closed. `unable`: the probe could not be sent, or conntrack
 * cannot be read.
 */
export type ContainerProbeResult =
  { readonly kind: 'replied'; readonly rttMs: number } | { readonly kind: 'reset' | 'silent' | 'unable' };

const RESEND_MS = 1_000;
const POLL_MS_MAX = 50;
const IP_BYTES = 20;
const TCP_BYTES = 20;
const ICMP_BYTES = 8;
const ECHO_REQUEST = 8;
const HOPS = 64;
const TCP_FLAG = { syn: 0x02, rst: 0x04 } as const;

/** Sends the probe until a reply comes. The result is `silent` if the signal aborts first. */
export async function probeAsContainer(
  probe: ContainerProbe,
  signal: AbortSignal,
): Promise<ContainerProbeResult> {
  const socket = Socket.open(ADDRESS_FAMILY[4], IPPROTO_RAW);
  if (socket === null) return { kind: 'unable' };
  try {
    const tuple = unusedTuple(probe);
    return tuple === null ? { kind: 'unable' } : await exchange(socket, tuple, signal);
  } catch (error) {
    if (error instanceof KernelError) return { kind: 'unable' };
    throw error;
  } finally {
    socket.close();
  }
}

/** A tuple that neither the container nor an earlier probe uses. */
function unusedTuple({ from, to, port }: ContainerProbe): Tuple | null {
  const protocol = port === null ? IP_PROTOCOL.icmp : IP_PROTOCOL.tcp;
  for (let attempt = 0; attempt < PROBE_PORTS; attempt++) {
    const tuple = { protocol, src: from, dst: to, srcPort: nextProbePort(), dstPort: port ?? 0 };
    if (findConntrackEntry(tuple) === null) return tuple;
  }
  return null;
}

async function exchange(socket: Socket, tuple: Tuple, signal: AbortSignal): Promise<ContainerProbeResult> {
  const isTcp = tuple.protocol === IP_PROTOCOL.tcp;
  const sequence = randomInt(2 ** 31);
  const request = isTcp ? tcpPacket(tuple, TCP_FLAG.syn, sequence) : echoPacket(tuple);
  let sentAtMs = Number.NEGATIVE_INFINITY;
  for (let pauseMs = 1; !signal.aborted; pauseMs = Math.min(POLL_MS_MAX, pauseMs * 1.2)) {
    if (performance.now() - sentAtMs >= RESEND_MS) {
      sentAtMs = performance.now();
      if (!socket.sendTo(tuple.dst, request)) return { kind: 'unable' };
    }
    const entry = findConntrackEntry(tuple);
    // The kernel deletes the entry if the first reply is an RST.
    if (entry === null) return { kind: isTcp ? 'reset' : 'unable' };
    if ((entry.status & CT_STATUS.seenReply) !== 0) {
      const rttMs = performance.now() - sentAtMs;
      // Reset the connection. If no container has the source address, nothing else would, and the server would keep
      // it half-open for a minute.
      if (isTcp) socket.sendTo(tuple.dst, tcpPacket(tuple, TCP_FLAG.rst, sequence + 1));
      return { kind: 'replied', rttMs };
    }
    await sleep(pauseMs);
  }
  return { kind: 'silent' };
}

function tcpPacket(tuple: Tuple, flags: number, sequence: number): Buffer {
  const segment = Buffer.alloc(TCP_BYTES);
  segment.writeUInt16BE(tuple.srcPort, 0);
  segment.writeUInt16BE(tuple.dstPort, 2);
  segment.writeUInt32BE(sequence, 4);
  segment.set([(TCP_BYTES / 4) << 4, flags, 0xff, 0xff], 12); // header length, flags, window
  const pseudoHeader = [
    ipToBytes(tuple.src),
    ipToBytes(tuple.dst),
    Buffer.of(0, tuple.protocol, 0, TCP_BYTES),
  ];
  segment.writeUInt16BE(internetChecksum(...pseudoHeader, segment), 16);
  return ipPacket(tuple, segment);
}

function echoPacket(tuple: Tuple): Buffer {
  const message = Buffer.alloc(ICMP_BYTES);
  message[0] = ECHO_REQUEST;
  message.writeUInt16BE(tuple.srcPort, 4);
  message.writeUInt16BE(internetChecksum(message), 2);
  return ipPacket(tuple, message);
}

/** Puts an IPv4 header before a payload. The kernel fills in the length, the id and the checksum. */
function ipPacket({ src, dst, protocol }: Tuple, payload: Buffer): Buffer {
  const header = Buffer.alloc(IP_BYTES);
  header[0] = 0x45;
  header.set([HOPS, protocol], 8);
  header.set(ipToBytes(src), 12);
  header.set(ipToBytes(dst), 16);
  return Buffer.concat([header, payload]);
}
