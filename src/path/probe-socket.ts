/**
 * A raw ICMP socket that sends the probes of one address family on one kind of path. Its packets carry a mark, by which
 * a routing rule leads them to that path, and are never fragmented. A packet filter drops everything but answers to
 * this socket's identifier, so that other people's pings cost this process nothing.
 */
import { constants } from 'node:os';
import { type Family, type Ip, ipFamily, ipFromBytes, ipToBytes } from '../net/ip.ts';
import * as libc from '../sys/libc.ts';
import { listenForSigio } from '../sys/sigio.ts';
import { ECHO_REPLY, IDENTIFIER_OFFSET } from './echo.ts';

const AF: Readonly<Record<Family, number>> = { 4: 2, 6: 10 };
const IPPROTO_ICMP: Readonly<Record<Family, number>> = { 4: 1, 6: 58 };
const SOCK_RAW = 3;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1;
const SO_ATTACH_FILTER = 26;
const SO_MARK = 36;
const SOL_IP: Readonly<Record<Family, number>> = { 4: 0, 6: 41 };
/** IP_FREEBIND and IPV6_FREEBIND: allow an address that this host does not have yet. */
const FREEBIND: Readonly<Record<Family, number>> = { 4: 15, 6: 78 };
/** IP_MTU_DISCOVER and IPV6_MTU_DISCOVER. */
const MTU_DISCOVER: Readonly<Record<Family, number>> = { 4: 10, 6: 23 };
/** IP_PMTUDISC_PROBE: never fragment, and ignore every MTU but the device's own. */
const PMTUDISC_PROBE = 3;
const SOL_RAW = 255;
const ICMP_FILTER = 1;
const SOCKADDR_BYTES: Readonly<Record<Family, number>> = { 4: 16, 6: 28 };
const SOCKADDR_IP_OFFSET: Readonly<Record<Family, number>> = { 4: 4, 6: 8 };
/** The longest IP packet. */
const DATAGRAM_BYTES_MAX = 64 << 10;

export interface ProbeSocketOptions {
  /** The source address of the probes: the base address of this host's subnet. */
  readonly source: Ip;
  /** The firewall mark (SO_MARK) by which a routing rule finds the path; 0 for none. */
  readonly mark: number;
  readonly identifier: number;
  /** Called when something may have arrived. The listener then calls `receive` until it returns null. */
  readonly onReadable: () => void;
}

export class ProbeSocket {
  readonly family: Family;
  readonly #fd: number;
  readonly #buffer = Buffer.alloc(DATAGRAM_BYTES_MAX);
  readonly #sender: Buffer;
  readonly #senderLength: [number];
  readonly #stopListening: () => void;
  #closed = false;

  private constructor(family: Family, fd: number, stopListening: () => void) {
    this.family = family;
    this.#fd = fd;
    this.#sender = Buffer.alloc(SOCKADDR_BYTES[family]);
    this.#senderLength = [SOCKADDR_BYTES[family]];
    this.#stopListening = stopListening;
  }

  /**
   * Opens a socket in the network namespace of the calling thread. Null if the kernel refuses: no privilege, or no such
   * address family.
   */
  static open({ source, mark, identifier, onReadable }: ProbeSocketOptions): ProbeSocket | null {
    const family = ipFamily(source);
    const fd = libc.socket(AF[family], SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, IPPROTO_ICMP[family]);
    if (fd < 0) return null;
    const filter = replyFilter(family, identifier);
    const isSetUp =
      setOption(fd, SOL_SOCKET, SO_MARK, mark) &&
      setOption(fd, SOL_IP[family], FREEBIND[family], 1) &&
      setOption(fd, SOL_IP[family], MTU_DISCOVER[family], PMTUDISC_PROBE) &&
      // For IPv4 the kernel can drop other ICMP types before it copies them for the filter.
      (family === 6 || setOption(fd, SOL_RAW, ICMP_FILTER, ~(1 << ECHO_REPLY[4]))) &&
      libc.attachFilter(fd, SOL_SOCKET, SO_ATTACH_FILTER, filter) >= 0 &&
      libc.bind(fd, socketAddress(source), SOCKADDR_BYTES[family]) >= 0;
    const stopListening = isSetUp ? listenForSigio(fd, onReadable) : null;
    if (stopListening === null) {
      libc.close(fd);
      return null;
    }
    return new ProbeSocket(family, fd, stopListening);
  }

  /**
   * Sends an ICMP message; false if no route leads there now. The caller may ignore that: the missing answer says the same.
   */
  send(to: Ip, message: Buffer): boolean {
    return libc.sendto(this.#fd, message, message.length, 0, socketAddress(to), this.#sender.length) >= 0;
  }

  /** The next datagram, or null. Its bytes are valid until the next call. */
  receive(): { readonly from: Ip; readonly datagram: Buffer } | null {
    for (;;) {
      const { length } = this.#buffer;
      const got = libc.recvfrom(this.#fd, this.#buffer, length, 0, this.#sender, this.#senderLength);
      if (got < 0) {
        // The socket reports an ICMP error about an earlier probe once; datagrams may still be waiting behind it.
        if (RETRY.has(libc.errno())) continue;
        return null;
      }
      const start = SOCKADDR_IP_OFFSET[this.family];
      const from = ipFromBytes(this.#sender.subarray(start, start + (this.family === 4 ? 4 : 16)));
      return { from, datagram: this.#buffer.subarray(0, got) };
    }
  }

  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#stopListening();
    libc.close(this.#fd);
  }
}

const { EINTR, EHOSTUNREACH, ENETUNREACH, ECONNREFUSED, EMSGSIZE } = constants.errno;
const RETRY: ReadonlySet<number> = new Set([EINTR, EHOSTUNREACH, ENETUNREACH, ECONNREFUSED, EMSGSIZE]);

/** A sockaddr_in or sockaddr_in6. Its family field is in host byte order. */
function socketAddress(ip: Ip): Buffer {
  const family = ipFamily(ip);
  const address = Buffer.alloc(SOCKADDR_BYTES[family]);
  Buffer.from(Uint16Array.of(AF[family]).buffer).copy(address);
  address.set(ipToBytes(ip), SOCKADDR_IP_OFFSET[family]);
  return address;
}

const BPF_LOAD_BYTE = 0x30;
const BPF_LOAD_HALF = 0x28;
const BPF_LOAD_BYTE_INDEXED = 0x50;
const BPF_LOAD_HALF_INDEXED = 0x48;
const BPF_INDEX_IP_HEADER = 0xb1;
const BPF_SKIP_UNLESS_EQUAL = 0x15;
const BPF_RETURN = 0x06;

/**
 * A filter that passes only echo replies with this identifier. A raw IPv4 socket sees the IP header first, an IPv6 one
 * does not.
 */
function replyFilter(family: Family, identifier: number): Buffer {
  const v4 = family === 4;
  return Buffer.concat([
    ...(v4 ? [instruction(BPF_INDEX_IP_HEADER, 0, 0)] : []),
    instruction(v4 ? BPF_LOAD_BYTE_INDEXED : BPF_LOAD_BYTE, 0, 0),
    instruction(BPF_SKIP_UNLESS_EQUAL, 3, ECHO_REPLY[family]),
    instruction(v4 ? BPF_LOAD_HALF_INDEXED : BPF_LOAD_HALF, 0, IDENTIFIER_OFFSET),
    instruction(BPF_SKIP_UNLESS_EQUAL, 1, identifier),
    instruction(BPF_RETURN, 0, 0xffff_ffff),
    instruction(BPF_RETURN, 0, 0),
  ]);
}

/** One instruction of a classic BPF program. If its test fails, the next `skip` instructions are left out. */
function instruction(code: number, skip: number, value: number): Buffer {
  return Buffer.concat([
    Buffer.from(Uint16Array.of(code).buffer),
    Buffer.of(0, skip),
    Buffer.from(Uint32Array.of(value).buffer),
  ]);
}

function setOption(fd: number, level: number, option: number, value: number): boolean {
  const bytes = Buffer.from(Uint32Array.of(value).buffer);
  return libc.setsockopt(fd, level, option, bytes, bytes.length) >= 0;
}
