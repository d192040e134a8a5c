/**
 * A raw ICMP socket that sends the probes of one address family on one kind of path. A type of service or a mark
 * selects that path, and the packets are never fragmented. A packet filter drops everything but replies to this
 * socket's identifier, so that other people's pings cost this process nothing. A raw UDP socket sends the probes to a
 * peer's agent in the same way.
 */
import { constants } from 'node:os';
import { type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { ProbeRouting } from '../probes/probe-routing.ts';
import * as bpf from '../syscalls/bpf.ts';
import * as libc from '../syscalls/libc.ts';
import {
  ADDRESS_FAMILY,
  readSocketAddress,
  SO_MARK,
  SOL_SOCKET,
  Socket,
  socketAddress,
} from '../syscalls/socket.ts';
import { ECHO_REPLY, IDENTIFIER_OFFSET } from './echo.ts';

/** For each family: IPPROTO_ICMP, SOL_IP, IP_FREEBIND and IP_MTU_DISCOVER, or their counterparts of IPv6. */
const CONSTANTS = {
  4: { icmp: 1, level: 0, freebind: 15, mtuDiscover: 10 },
  6: { icmp: 58, level: 41, freebind: 78, mtuDiscover: 23 },
} as const;
/** IP_PMTUDISC_PROBE: never fragment, and ignore every MTU but the device's own. */
const PMTUDISC_PROBE = 3;
const IPPROTO_UDP = 17;
const IP_TOS = 1;
const SO_PRIORITY = 12;
const SO_SNDBUF = 7;
const SO_SNDBUFFORCE = 32;
/**
 * The size of the send buffer. A probe to a dead neighbour stays in it for three seconds, until ARP gives up.
 * With the default size, the probes to a failed rack would leave no room for those to live hosts.
 */
const SEND_BUFFER_BYTES = 4 << 20;
const SOL_RAW = 255;
const ICMP_FILTER = 1;
/** The longest IP packet. */
const DATAGRAM_BYTES_MAX = 64 << 10;
const { EINTR, EHOSTUNREACH, ENETUNREACH, ECONNREFUSED, EMSGSIZE, EPERM } = constants.errno;
/**
 * The receive errors after which reading continues: the socket reports an ICMP error about an earlier probe once, and
 * datagrams may be waiting behind that error.
 */
const RETRY: ReadonlySet<number> = new Set([EINTR, EHOSTUNREACH, ENETUNREACH, ECONNREFUSED, EMSGSIZE]);

export interface ProbeSocketOptions {
  /** The source address of the probes: the base address of this host's subnet. */
  readonly source: Ip;
  /** What selects the path; null for the path that any packet takes. */
  readonly routing: ProbeRouting | null;
  readonly identifier: number;
  /** Called when something may have arrived. The listener then reads all of `received`. */
  readonly onReadable: () => void;
}

export interface ProbeSocket {
  /** Sends an ICMP message; false if no route leads there now. */
  send(to: Ip, message: Buffer): boolean;
  /** True if this host's firewall has dropped the last message. */
  readonly isFiltered?: boolean;
  /** The datagrams that have arrived. The bytes of each are valid until the next one is read. */
  received(): Iterable<{ readonly from: Ip; readonly datagram: Buffer }>;
  close(): void;
}

/**
 * Opens a probe socket in the network namespace of the calling thread. Null if the kernel refuses: no privilege, or no such
 * address family.
 */
export function openProbeSocket({
  source,
  routing,
  identifier,
  onReadable,
}: ProbeSocketOptions): ProbeSocket | null {
  const family = ipFamily(source);
  const socket = Socket.open(ADDRESS_FAMILY[family], CONSTANTS[family].icmp);
  if (socket === null) return null;
  const isSetUp =
    // For IPv4 the kernel can drop other ICMP types before it copies them for the filter.
    (family === 6 || socket.setOption(SOL_RAW, ICMP_FILTER, ~(1 << ECHO_REPLY[4]))) &&
    socket.setFilter(replyFilter(family, identifier)) &&
    bindToPath(socket, source, routing);
  if (!isSetUp) {
    socket.close();
    return null;
  }
  socket.listen(onReadable);
  const buffer = Buffer.alloc(DATAGRAM_BYTES_MAX);
  const sender = socketAddress(source);
  let isFiltered = false;
  return {
    send(to, message) {
      const hasLeft = socket.sendTo(to, message);
      isFiltered = !hasLeft && libc.errno() === EPERM;
      return hasLeft;
    },
    get isFiltered() {
      return isFiltered;
    },
    *received() {
      for (;;) {
        const length = socket.receive(buffer, sender);
        if (length >= 0) yield { from: readSocketAddress(sender).ip, datagram: buffer.subarray(0, length) };
        else if (!RETRY.has(libc.errno())) return;
      }
    },
    close: () => socket.close(),
  };
}

export interface UdpSender {
  /** Sends a UDP header and its payload; false if the packet has not left. */
  send(to: Ip, message: Buffer): boolean;
  /** True if this host's firewall has dropped the last packet. */
  readonly isFiltered: boolean;
  close(): void;
}

/** Opens a socket that occupies no port and receives nothing. Null if the kernel refuses. */
export function openUdpSender(source: Ip, routing: ProbeRouting): UdpSender | null {
  const socket = Socket.open(ADDRESS_FAMILY[ipFamily(source)], IPPROTO_UDP);
  if (socket === null) return null;
  if (!socket.setFilter([bpf.drop]) || !bindToPath(socket, source, routing)) {
    socket.close();
    return null;
  }
  let isFiltered = false;
  return {
    send(to, message) {
      const hasLeft = socket.sendTo(to, message);
      isFiltered = !hasLeft && libc.errno() === EPERM;
      return hasLeft;
    },
    get isFiltered() {
      return isFiltered;
    },
    close: () => socket.close(),
  };
}

function bindToPath(socket: Socket, source: Ip, routing: ProbeRouting | null): boolean {
  const family = ipFamily(source);
  const { level, freebind, mtuDiscover } = CONSTANTS[family];
  // In a user namespace, the buffer cannot exceed net.core.wmem_max.
  if (!socket.setOption(SOL_SOCKET, SO_SNDBUFFORCE, SEND_BUFFER_BYTES))
    socket.setOption(SOL_SOCKET, SO_SNDBUF, SEND_BUFFER_BYTES);
  return (
    (routing === null || selectPath(socket, family, routing)) &&
    // IP_FREEBIND allows binding to the source address before this host has it.
    socket.setOption(level, freebind, 1) &&
    socket.setOption(level, mtuDiscover, PMTUDISC_PROBE) &&
    socket.bind(socketAddress(source))
  );
}

function selectPath(socket: Socket, family: Family, { tos, mark }: ProbeRouting): boolean {
  if (family === 6) return socket.setOption(SOL_SOCKET, SO_MARK, mark);
  // IP_TOS also sets a priority, which would put probes into another queue than the packets of containers.
  return socket.setOption(CONSTANTS[4].level, IP_TOS, tos) && socket.setOption(SOL_SOCKET, SO_PRIORITY, 0);
}

/** Passes only echo replies with this identifier. A raw IPv4 socket sees the IP header first, an IPv6 one does not. */
function replyFilter(family: Family, identifier: number): readonly bpf.Instruction[] {
  return [
    family === 4 ? bpf.ipv4HeaderLengthToX : bpf.loadX(0),
    bpf.loadByteAfterX(0),
    bpf.skipIf(ECHO_REPLY[family], 1),
    bpf.drop,
    bpf.loadHalfAfterX(IDENTIFIER_OFFSET),
    bpf.onlyIf(identifier),
    bpf.pass,
    bpf.drop,
  ];
}
