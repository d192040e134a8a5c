/**
 * Uses a raw socket to send and receive UDP datagrams on a port that another socket owns. The datagrams share the
 * owner's NAT mappings and firewall rules. The owner gets a copy of each incoming datagram, and has to ignore it.
 * A socket filter passes only datagrams of one length with a given first word, so that the owner's traffic never
 * wakes this process.
 */
import { constants } from 'node:os';
import { internetChecksum } from '../../lib/net/checksum.ts';
import { type Family, type Ip, ipFamily, ipToBytes } from '../../lib/net/ip.ts';
import type { UdpEndpoint } from '../desired-state.ts';
import * as bpf from '../syscalls/bpf.ts';
import * as libc from '../syscalls/libc.ts';
import { ADDRESS_FAMILY, readSocketAddress, Socket, socketAddress } from '../syscalls/socket.ts';

const IPPROTO_UDP = 17;
/** For each family: SOL_IP and IP_FREEBIND, or their counterparts of IPv6. */
const FREEBIND = { 4: { level: 0, option: 15 }, 6: { level: 41, option: 78 } } as const;
/** The offsets in a UDP datagram. */
const UDP = { sourcePort: 0, port: 2, length: 4, checksum: 6, payload: 8 } as const;
const IPV4_HEADER_BYTES_MAX = 60;

export interface SharedPortOptions {
  /** The address and port to send from and to receive at. The address need not exist yet. */
  readonly local: UdpEndpoint;
  /** The first four bytes and the length of every payload. */
  readonly magic: number;
  readonly payloadBytes: number;
  /** Called when a datagram may have arrived. Datagrams that are left unread cause no further call. */
  readonly onReadable: () => void;
}

export interface SharedPortSocket {
  /** Sends a datagram; false if no route leads there now. */
  send(to: UdpEndpoint, payload: Buffer): boolean;
  /** The next datagram, whose checksum is not verified and whose bytes are valid until the next call; null if there is none. */
  receive(): { readonly from: UdpEndpoint; readonly payload: Buffer } | null;
  /** Stops the calls of `onReadable` for a time. Datagrams wait in the kernel, as far as they fit. */
  pause(durationMs: number): void;
  close(): void;
}

/** Opens a socket in the network namespace of the calling thread; null if the kernel refuses. */
export function openSharedPortSocket(options: SharedPortOptions): SharedPortSocket | null {
  const { local, payloadBytes, onReadable } = options;
  const family = ipFamily(local.ip);
  const socket = Socket.open(ADDRESS_FAMILY[family], IPPROTO_UDP);
  if (socket === null) return null;
  const isSetUp =
    socket.setFilter(filter(family, options)) &&
    socket.setOption(FREEBIND[family].level, FREEBIND[family].option, 1) &&
    socket.bind(socketAddress(local.ip));
  if (!isSetUp) {
    socket.close();
    return null;
  }
  socket.listen(onReadable);
  const buffer = Buffer.alloc(IPV4_HEADER_BYTES_MAX + UDP.payload + payloadBytes);
  const sender = socketAddress(local.ip);
  let resumption: NodeJS.Timeout | undefined;
  return {
    send: (to, payload) => ipFamily(to.ip) === family && socket.sendTo(to.ip, datagram(local, to, payload)),
    receive() {
      for (;;) {
        const end = socket.receive(buffer, sender);
        if (end < 0 && libc.errno() !== constants.errno.EINTR) return null;
        const start = family === 4 ? (buffer.readUInt8() & 0xf) * 4 : 0;
        // Other datagrams may have arrived before the filter was attached.
        if (end !== start + UDP.payload + payloadBytes) continue;
        const from = { ip: readSocketAddress(sender).ip, port: buffer.readUInt16BE(start + UDP.sourcePort) };
        return { from, payload: buffer.subarray(start + UDP.payload, end) };
      }
    },
    pause(durationMs) {
      clearTimeout(resumption);
      socket.stopListening();
      resumption = setTimeout(() => socket.listen(onReadable), durationMs);
    },
    close() {
      clearTimeout(resumption);
      socket.close();
    },
  };
}

function datagram(from: UdpEndpoint, to: UdpEndpoint, payload: Buffer): Buffer {
  const bytes = Buffer.concat([Buffer.alloc(UDP.payload), payload]);
  bytes.writeUInt16BE(from.port, UDP.sourcePort);
  bytes.writeUInt16BE(to.port, UDP.port);
  bytes.writeUInt16BE(bytes.length, UDP.length);
  bytes.writeUInt16BE(checksum(from.ip, to.ip, bytes), UDP.checksum);
  return bytes;
}

/**
 * The UDP checksum of a datagram. A checksum of 0 is sent as 0xffff, because in UDP 0 means "no checksum".
 */
function checksum(from: Ip, to: Ip, bytes: Buffer): number {
  const pseudoHeaderRest = Buffer.of(0, IPPROTO_UDP, bytes.length >> 8, bytes.length & 0xff);
  return internetChecksum(ipToBytes(from), ipToBytes(to), pseudoHeaderRest, bytes) || 0xffff;
}

/**
 * The packet filter that passes only the wanted datagrams. A raw IPv4 socket sees the IP header first, an
 * IPv6 one does not.
 */
function filter(
  family: Family,
  { local, magic, payloadBytes }: SharedPortOptions,
): readonly bpf.Instruction[] {
  const expect = (load: bpf.Instruction, value: number): readonly bpf.Instruction[] => [
    load,
    bpf.skipIf(value, 1),
    bpf.drop,
  ];
  return [
    family === 4 ? bpf.ipv4HeaderLengthToX : bpf.loadX(0),
    ...expect(bpf.loadWordAfterX(UDP.payload), magic),
    ...expect(bpf.loadHalfAfterX(UDP.port), local.port),
    ...expect(bpf.loadHalfAfterX(UDP.length), UDP.payload + payloadBytes),
    bpf.pass,
  ];
}
