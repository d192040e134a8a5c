/**
 * An AF_NETLINK socket for one subsystem of the kernel. The kernel answers during send(), so a caller sends, then receives
 * until it has everything, and never waits. A socket for events calls its listener when something has arrived.
 *
 * A receive overflow is an ordinary result (`overflow`), never an error that ends the process.
 */
import { constants } from 'node:os';
import { readU32, writeU16, writeU32 } from 'netlink/dist/structs.js';
import * as libc from '../sys/libc.ts';
import { listenForSigio } from '../sys/sigio.ts';
import { errnoError, NetlinkError } from './errors.ts';

const AF_NETLINK = 16;
/** The subsystems of the kernel that a socket can talk to. */
export const NETLINK_ROUTE = 0;
export const NETLINK_NETFILTER = 12;
export const NETLINK_GENERIC = 16;
const SOCK_RAW = 3;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1;
const SO_RCVBUF = 8;
const SO_ATTACH_FILTER = 26;
const SO_RCVBUFFORCE = 33;
const SOL_NETLINK = 270;
const NETLINK_ADD_MEMBERSHIP = 1;
const NETLINK_CAP_ACK = 10;
const NETLINK_EXT_ACK = 11;
const NETLINK_GET_STRICT_CHK = 12;
const MSG_TRUNC = 0x20;
const SOCKADDR_BYTES = 12;

/** The size of the buffer for one datagram. The kernel puts at most 32 KiB of a dump into one datagram. */
const DATAGRAM_BYTES_MAX = 64 << 10;
/**
 * Room for the events of some ten thousand changes while this process is busy. The kernel counts 0.8 kB for each event,
 * and doubles the size that is asked for.
 */
const RECEIVE_BUFFER_BYTES = 4 << 20;

/** `again`: there is nothing more now. `overflow`: the kernel had to drop messages. */
export type Received = Buffer | 'again' | 'overflow';

export class NetlinkSocket {
  /** The port id, which the kernel puts on the events that this socket causes. */
  readonly portId: number;
  readonly #fd: number;
  readonly #buffer = Buffer.alloc(DATAGRAM_BYTES_MAX);
  readonly #sender = Buffer.alloc(SOCKADDR_BYTES);
  /** The length of an address, which recvfrom reads and writes. */
  readonly #senderLength: [number] = [SOCKADDR_BYTES];
  #stopListening: (() => void) | null = null;
  #closed = false;

  private constructor(fd: number, portId: number) {
    this.#fd = fd;
    this.portId = portId;
  }

  /** Opens a netlink socket. Throws a NetlinkError. */
  static open(protocol: number = NETLINK_ROUTE): NetlinkSocket {
    const fd = libc.socket(AF_NETLINK, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, protocol);
    if (fd < 0) throw errnoError(libc.errno(), 'open a netlink socket');
    try {
      const address = Buffer.alloc(SOCKADDR_BYTES);
      writeU16.call(address, AF_NETLINK);
      check(libc.bind(fd, address, SOCKADDR_BYTES), 'bind a netlink socket');
      check(libc.getsockname(fd, address, [SOCKADDR_BYTES]), 'name a netlink socket');
      // Without CAP_NET_ADMIN the buffer is limited to the host's net.core.rmem_max.
      if (setOption(fd, SOL_SOCKET, SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES) < 0)
        check(setOption(fd, SOL_SOCKET, SO_RCVBUF, RECEIVE_BUFFER_BYTES), 'size a netlink socket');
      for (const option of [NETLINK_EXT_ACK, NETLINK_CAP_ACK, NETLINK_GET_STRICT_CHK])
        check(setOption(fd, SOL_NETLINK, option, 1), 'set up a netlink socket');
      return new NetlinkSocket(fd, readU32.call(address, 4));
    } catch (error) {
      libc.close(fd);
      throw error;
    }
  }

  /** Joins a multicast group. Throws a NetlinkError. */
  join(group: number): void {
    check(setOption(this.#fd, SOL_NETLINK, NETLINK_ADD_MEMBERSHIP, group), 'listen to kernel events');
  }

  /** Has the kernel drop what the filter program does not pass, from now on. Throws a NetlinkError. */
  filter(program: Buffer): void {
    check(libc.attachFilter(this.#fd, SOL_SOCKET, SO_ATTACH_FILTER, program), 'filter kernel events');
  }

  /** Sends messages to the kernel. Throws a NetlinkError. */
  send(data: Buffer, op: string): void {
    if (libc.send(this.#fd, data, data.length, 0) < 0) throw errnoError(libc.errno(), op);
  }

  /** The next datagram of the kernel. Its bytes are valid until the next call. Throws a NetlinkError. */
  receive(op: string): Received {
    for (;;) {
      const length = libc.recvfrom(
        this.#fd,
        this.#buffer,
        this.#buffer.length,
        MSG_TRUNC,
        this.#sender,
        this.#senderLength,
      );
      if (length < 0) {
        const errno = libc.errno();
        if (errno === constants.errno.EAGAIN) return 'again';
        if (errno === constants.errno.ENOBUFS) return 'overflow';
        if (errno === constants.errno.EINTR) continue;
        throw errnoError(errno, op);
      }
      // Other processes can send to this socket as well. The kernel has port 0.
      if (readU32.call(this.#sender, 4) !== 0) continue;
      if (length > this.#buffer.length)
        throw new NetlinkError('EMSGSIZE', op, `an answer of ${length} bytes is longer than any we know`);
      return this.#buffer.subarray(0, length);
    }
  }

  /** Calls `onReadable` whenever something may have arrived; it then receives until `again`. Throws a NetlinkError. */
  listen(onReadable: () => void): void {
    this.#stopListening = listenForSigio(this.#fd, onReadable);
    if (this.#stopListening === null) throw errnoError(libc.errno(), 'ask for SIGIO');
  }

  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#stopListening?.();
    libc.close(this.#fd);
  }
}

function setOption(fd: number, level: number, option: number, value: number): number {
  const bytes = Buffer.alloc(4);
  writeU32.call(bytes, value);
  return libc.setsockopt(fd, level, option, bytes, bytes.length);
}

function check(result: number, op: string): void {
  if (result < 0) throw errnoError(libc.errno(), op);
}
