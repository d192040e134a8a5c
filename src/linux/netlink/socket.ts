/**
 * An AF_NETLINK socket for one subsystem of the kernel. The kernel answers during send(), so a caller sends, then receives
 * until it has everything, and never waits. A socket for events calls its listener when something has arrived.
 *
 * Sockets are opened in the network namespace of the calling thread. Methods throw a NetlinkError, but a receive overflow
 * is an ordinary result (`overflow`), never an error that ends the process.
 */
import { constants } from 'node:os';
import type { Instruction } from '../syscalls/bpf.ts';
import * as libc from '../syscalls/libc.ts';
import { SOL_SOCKET, Socket } from '../syscalls/socket.ts';
import { type Message, MessageWriter, type Request } from './codec.ts';
import { errnoError, NetlinkError } from './errors.ts';
import { parseMessages, readU32, writeU16 } from './structs.ts';

const AF_NETLINK = 16;
/** The subsystems of the kernel that a socket can talk to. */
export const NETLINK_ROUTE = 0;
export const NETLINK_NETFILTER = 12;
export const NETLINK_GENERIC = 16;
const SO_RCVBUF = 8;
const SO_RCVBUFFORCE = 33;
const SOL_NETLINK = 270;
const NETLINK_ADD_MEMBERSHIP = 1;
const NETLINK_CAP_ACK = 10;
const NETLINK_EXT_ACK = 11;
const NETLINK_GET_STRICT_CHK = 12;
const MSG_TRUNC = 0x20;
/** The length of sockaddr_nl, and the offset of the port id in it. */
const SOCKADDR_BYTES = 12;
const PORT_ID_AT = 4;
const { EAGAIN, EINTR, ENOBUFS } = constants.errno;

/** The size of the buffer for one datagram. The kernel puts at most 32 KiB of a dump into one datagram. */
const DATAGRAM_BYTES_MAX = 64 << 10;
/**
 * The size of the receive buffer: room for the events of about ten thousand changes while this process is busy. The
 * kernel counts 0.8 kB for each event, and doubles the requested size.
 */
const RECEIVE_BUFFER_BYTES = 4 << 20;

export class NetlinkSocket {
  /** The port id, which the kernel puts on the events that this socket causes. */
  readonly portId: number;
  readonly #socket: Socket;
  /**
   * The buffer for one datagram. It is not zeroed, because most sockets live for one short response, and only
   * received bytes are handed out.
   */
  readonly #buffer = Buffer.allocUnsafeSlow(DATAGRAM_BYTES_MAX);
  readonly #sender = Buffer.alloc(SOCKADDR_BYTES);

  /**
   * Opens the socket, or takes over `boundFd`. `setUp` may configure it further; if that throws, the socket
   * is closed.
   */
  constructor(subsystem: number, setUp?: (socket: NetlinkSocket) => void, boundFd: number | null = null) {
    const socket = boundFd === null ? Socket.open(AF_NETLINK, subsystem) : new Socket(boundFd);
    if (socket === null) throw errnoError(libc.errno(), 'open a netlink socket');
    this.#socket = socket;
    try {
      const address = Buffer.alloc(SOCKADDR_BYTES);
      writeU16.call(address, AF_NETLINK);
      if (boundFd === null) check(socket.bind(address), 'bind a netlink socket');
      check(libc.getsockname(socket.fd, address, [SOCKADDR_BYTES]) >= 0, 'name a netlink socket');
      this.portId = readU32.call(address, PORT_ID_AT);
      this.setBufferSize(RECEIVE_BUFFER_BYTES);
      for (const option of [NETLINK_EXT_ACK, NETLINK_CAP_ACK, NETLINK_GET_STRICT_CHK])
        check(socket.setOption(SOL_NETLINK, option, 1), 'set up a netlink socket');
      setUp?.(this);
    } catch (error) {
      socket.close();
      throw error;
    }
  }

  get fd(): number {
    return this.#socket.fd;
  }

  /** Sizes the receive buffer. Without CAP_NET_ADMIN it is limited to the host's net.core.rmem_max. */
  setBufferSize(bytes: number): void {
    if (!this.#socket.setOption(SOL_SOCKET, SO_RCVBUFFORCE, bytes))
      check(this.#socket.setOption(SOL_SOCKET, SO_RCVBUF, bytes), 'size a netlink socket');
  }

  /** Attaches a BPF filter: from now on the kernel drops the messages that `program` does not pass. */
  setFilter(program: readonly Instruction[]): void {
    check(this.#socket.setFilter(program), 'filter kernel events');
  }

  /** Joins multicast groups, and calls `onReadable` in each turn of the event loop while messages are waiting. */
  listen(groups: readonly number[], onReadable: () => void): void {
    this.join(groups);
    this.#socket.listen(onReadable);
  }

  /** Joins multicast groups, whose messages then wait until `receive` is called. */
  join(groups: readonly number[]): void {
    for (const group of groups)
      check(this.#socket.setOption(SOL_NETLINK, NETLINK_ADD_MEMBERSHIP, group), 'listen to kernel events');
  }

  send(data: Buffer, op: string): void {
    check(libc.send(this.#socket.fd, data, data.length, 0) >= 0, op);
  }

  /**
   * The next datagram of the kernel, whose bytes are valid until the next call. `again`: there is nothing more now.
   * `overflow`: the kernel had to drop messages.
   */
  receive(op: string): Buffer | 'again' | 'overflow' {
    for (;;) {
      const length = this.#socket.receive(this.#buffer, this.#sender, MSG_TRUNC);
      if (length < 0) {
        const errno = libc.errno();
        if (errno === EAGAIN) return 'again';
        if (errno === ENOBUFS) return 'overflow';
        if (errno === EINTR) continue;
        throw errnoError(errno, op);
      }
      // Ignore datagrams from other processes, which can send to this socket too. Only the kernel has port id 0.
      if (readU32.call(this.#sender, PORT_ID_AT) !== 0) continue;
      if (length > this.#buffer.length)
        throw new NetlinkError('EMSGSIZE', op, `a response of ${length} bytes exceeds the size limit`);
      return this.#buffer.subarray(0, length);
    }
  }

  /** The next datagram of the answer to a request. */
  receiveAnswer(op: string): Buffer {
    const datagram = this.receive(op);
    if (datagram === 'again') throw new NetlinkError('EAGAIN', op, 'the kernel did not respond');
    if (datagram === 'overflow') throw errnoError(ENOBUFS, op, 'the response did not fit the buffer');
    return datagram;
  }

  /** Sends one request, and returns the messages in the first datagram of the answer. */
  ask(request: Request, op: string): readonly Message[] {
    writer.clear();
    writer.request(request, 0);
    this.send(writer.bytes(), op);
    return parseMessages(this.receiveAnswer(op));
  }

  /** Discards all waiting datagrams, such as the rest of a dump, which would block the next dump. Never throws. */
  discard(): void {
    try {
      while (this.receive('discard') !== 'again');
    } catch {
      // The next request meets the same error and reports it.
    }
  }

  /** Reads all waiting events. Returns true if `matters` accepts one, or if one was lost or unreadable. Never throws. */
  takeEvents(matters: (event: Message) => boolean): boolean {
    let found = false;
    try {
      for (let got = this.receive('read events'); got !== 'again'; got = this.receive('read events'))
        found ||= got === 'overflow' || parseMessages(got).some(matters);
      return found;
    } catch {
      return true;
    }
  }

  close(): void {
    this.#socket.close();
  }
}

/** The writer for `ask`. All sockets can share it, because a request is sent as soon as it is written. */
const writer = new MessageWriter();

function check(succeeded: boolean, op: string): void {
  if (!succeeded) throw errnoError(libc.errno(), op);
}
