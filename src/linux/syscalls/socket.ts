/**
 * A non-blocking socket of a kind that Node cannot open: netlink, raw IP, and UDP with a mark. Methods report a failure as system calls
 * do, by their result, and leave the reason in `libc.errno()`.
 */
import { type Family, type Ip, ipBits, ipFamily, ipFromBytes, ipToBytes } from '../../lib/net/ip.ts';
import { assemble, type Instruction } from './bpf.ts';
import * as libc from './libc.ts';
import { whileReadable } from './readable.ts';

/** The kernel's numbers of the address families: AF_INET and AF_INET6. */
export const ADDRESS_FAMILY: Readonly<Record<Family, number>> = { 4: 2, 6: 10 };
/** The protocol of a raw socket whose sender writes the IP header itself. */
export const IPPROTO_RAW = 255;
export const SOL_SOCKET = 1;
export const SO_MARK = 36;
const SO_ATTACH_FILTER = 26;
export const SOCK_DGRAM = 2;
const SOCK_RAW = 3;
const O_NONBLOCK = 0o4000;
const O_CLOEXEC = 0o2000000;

const senderLength = new Uint32Array(1);

export class Socket {
  #fd: number;
  #watch: Disposable | null = null;
  /** Caches the encoded destination of the last `sendTo`, because the next call usually has the same one. */
  #destination: { readonly to: Ip; readonly interfaceIndex: number; readonly address: Buffer } | null = null;

  /** Takes over an open socket. */
  constructor(fd: number) {
    this.#fd = fd;
  }

  /** Opens a socket in the network namespace of the calling thread; null if the kernel refuses. */
  static open(domain: number, protocol: number, type: number = SOCK_RAW): Socket | null {
    const fd = libc.socket(domain, type | O_NONBLOCK | O_CLOEXEC, protocol);
    return fd < 0 ? null : new Socket(fd);
  }

  /** The file descriptor; -1 after `close`, so that a late call cannot affect another file that reuses the number. */
  get fd(): number {
    return this.#fd;
  }

  setOption(level: number, option: number, value: number): boolean {
    return libc.setsockopt(this.#fd, level, option, new Uint8Array(Uint32Array.of(value).buffer), 4) >= 0;
  }

  /** Attaches a BPF filter: from now on the kernel drops the packets that `program` does not pass. */
  setFilter(program: readonly Instruction[]): boolean {
    return libc.attachFilter(this.#fd, SOL_SOCKET, SO_ATTACH_FILTER, assemble(program)) >= 0;
  }

  bind(address: Uint8Array): boolean {
    return libc.bind(this.#fd, address, address.length) >= 0;
  }

  connect(address: Uint8Array): boolean {
    return libc.connect(this.#fd, address, address.length) >= 0;
  }

  /** Sends a datagram. `interfaceIndex` matters only for a link-local address of IPv6. */
  sendTo(to: Ip, data: Uint8Array, interfaceIndex = 0): boolean {
    if (this.#destination?.to !== to || this.#destination.interfaceIndex !== interfaceIndex)
      this.#destination = { to, interfaceIndex, address: socketAddress(to, 0, interfaceIndex) };
    const { address } = this.#destination;
    return libc.sendto(this.#fd, data, data.length, 0, address, address.length) >= 0;
  }

  /** Reads one datagram and the address of its sender. Returns its length, or -1. */
  receive(data: Uint8Array, sender: Uint8Array, flags = 0): number {
    senderLength[0] = sender.length;
    return libc.recvfrom(this.#fd, data, data.length, flags, sender, senderLength);
  }

  /** Calls `onReadable` in each turn of the event loop while data or an error is waiting. */
  listen(onReadable: () => void): void {
    this.stopListening();
    this.#watch = whileReadable(this.#fd, onReadable);
  }

  /**
   * Stops the calls of `onReadable`. A listener that leaves data unread for a while must call this method, or the
   * event loop would spin.
   */
  stopListening(): void {
    this.#watch?.[Symbol.dispose]();
    this.#watch = null;
  }

  /** Closes the socket. Idempotent. */
  close(): void {
    this.stopListening();
    if (this.#fd >= 0) libc.close(this.#fd);
    this.#fd = -1;
  }
}

/** The lengths of sockaddr_in and sockaddr_in6, and the offset of the IP address in each. */
const SOCKADDR = { 4: { bytes: 16, ipAt: 4 }, 6: { bytes: 28, ipAt: 8 } } as const;
const SOCKADDR_PORT_AT = 2;
const SOCKADDR_SCOPE_AT = 24;

/** Encodes a sockaddr_in or sockaddr_in6. Family and scope are in host byte order, the port in network byte order. */
export function socketAddress(ip: Ip, port = 0, interfaceIndex = 0): Buffer {
  const family = ipFamily(ip);
  const address = Buffer.alloc(SOCKADDR[family].bytes);
  address.set(new Uint8Array(Uint16Array.of(ADDRESS_FAMILY[family]).buffer));
  address.writeUInt16BE(port, SOCKADDR_PORT_AT);
  address.set(ipToBytes(ip), SOCKADDR[family].ipAt);
  if (family === 6) address.set(new Uint8Array(Uint32Array.of(interfaceIndex).buffer), SOCKADDR_SCOPE_AT);
  return address;
}

/** Decodes a sockaddr_in or sockaddr_in6, which are told apart by their length. */
export function readSocketAddress(address: Buffer): { readonly ip: Ip; readonly port: number } {
  const family = address.length === SOCKADDR[4].bytes ? 4 : 6;
  const { ipAt } = SOCKADDR[family];
  const ip = ipFromBytes(address.subarray(ipAt, ipAt + ipBits(family) / 8));
  return { ip, port: address.readUInt16BE(SOCKADDR_PORT_AT) };
}
