/**
 * Sends whole IP packets of one address family, from whatever address they say, with a mark by which the firewall knows
 * them. Receives nothing.
 */
import { constants } from 'node:os';
import { type Family, type Ip, ipFamily, ipToBytes } from '../net/ip.ts';
import * as libc from '../sys/libc.ts';

const AF: Readonly<Record<Family, number>> = { 4: 2, 6: 10 };
const SOCK_RAW = 3;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
/** The socket protocol with which the sender writes the IP header itself. */
const IPPROTO_RAW = 255;
const SOL_SOCKET = 1;
const SO_MARK = 36;
const NO_ROUTE: readonly number[] = [constants.errno.ENETUNREACH, constants.errno.EHOSTUNREACH];
const SOCKADDR_BYTES: Readonly<Record<Family, number>> = { 4: 16, 6: 28 };
const SOCKADDR_IP_OFFSET: Readonly<Record<Family, number>> = { 4: 4, 6: 8 };

/**
 * The result of a send. `dropped`: by a firewall rule. `no route`: to the destination. `unsent`: anything else, such as a
 * full buffer.
 */
export type Sent = 'sent' | 'dropped' | 'no route' | 'unsent';

export class RawSocket {
  readonly #fd: number;

  private constructor(fd: number) {
    this.#fd = fd;
  }

  /** Opens a raw socket; null if the kernel refuses: no privilege, or no such address family. */
  static open(family: Family, mark: number): RawSocket | null {
    const fd = libc.socket(AF[family], SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, IPPROTO_RAW);
    if (fd < 0) return null;
    const value = Buffer.from(Uint32Array.of(mark).buffer);
    if (libc.setsockopt(fd, SOL_SOCKET, SO_MARK, value, value.length) >= 0) return new RawSocket(fd);
    libc.close(fd);
    return null;
  }

  send(to: Ip, packet: Buffer): Sent {
    const family = ipFamily(to);
    const address = Buffer.alloc(SOCKADDR_BYTES[family]);
    Buffer.from(Uint16Array.of(AF[family]).buffer).copy(address);
    address.set(ipToBytes(to), SOCKADDR_IP_OFFSET[family]);
    if (libc.sendto(this.#fd, packet, packet.length, 0, address, address.length) >= 0) return 'sent';
    const error = libc.errno();
    if (error === constants.errno.EPERM) return 'dropped';
    return NO_ROUTE.includes(error) ? 'no route' : 'unsent';
  }

  close(): void {
    libc.close(this.#fd);
  }
}
