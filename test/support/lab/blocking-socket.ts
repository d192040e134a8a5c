/**
 * Blocking sockets in the namespaces of a lab, without Node's event loop. Between namespaces a packet crosses its whole
 * path inside the call that sends it, so one thread can own both ends of a connection.
 */
import { getSystemErrorName } from 'node:util';
import koffi from 'koffi';
import * as libc from '../../../src/linux/syscalls/libc.ts';

const library = koffi.load(null);
const listen: (fd: number, backlog: number) => number = library.func('int listen(int, int)');
const accept: (fd: number, address: null, length: null) => number = library.func(
  'int accept(int, void *, void *)',
);
const recv: (fd: number, data: Uint8Array, length: number, flags: number) => number = library.func(
  'long recv(int, void *, size_t, int)',
);
const poll: (entries: Int32Array, count: number, timeoutMs: number) => number = library.func(
  'int poll(void *, unsigned long, int)',
);
const parseAddress: (family: number, text: string, bytes: Uint8Array) => number = library.func(
  'int inet_pton(int, const char *, void *)',
);

const [AF_INET, AF_INET6] = [2, 10];
const [SOCK_STREAM, SOCK_DGRAM] = [1, 2];
const SOCK_CLOEXEC = 0x8_0000;
const [SOL_SOCKET, SO_RCVTIMEO, SO_SNDTIMEO] = [1, 20, 21];
const [IPPROTO_TCP, TCP_NODELAY] = [6, 1];
const POLLIN = 1;
const MSG_WAITALL = 0x100;
/** A call that would block for longer fails with EAGAIN or EINPROGRESS. */
const TIMEOUT_SECONDS = 10;
const TIMEOUT = new Uint8Array(new BigInt64Array([BigInt(TIMEOUT_SECONDS), 0n]).buffer);
const ON = new Uint8Array(new Int32Array([1]).buffer);

/** A `sockaddr_in` or `sockaddr_in6`. */
export function socketAddress(ip: string, port: number): Buffer {
  const [family, length, offset] = ip.includes(':') ? [AF_INET6, 28, 8] : [AF_INET, 16, 4];
  const address = Buffer.alloc(length);
  address.writeUInt16LE(family, 0);
  address.writeUInt16BE(port, 2);
  if (parseAddress(family, ip, address.subarray(offset)) !== 1) throw new Error(`${ip} is not an IP address`);
  return address;
}

/** A TCP or UDP socket. It belongs to the namespace that the thread is in when it is created. */
export class BlockingSocket {
  readonly #fd: number;

  private constructor(fd: number) {
    this.#fd = fd;
  }

  static listen(address: Buffer): BlockingSocket {
    const socket = BlockingSocket.#open(address);
    checked('bind', libc.bind(socket.#fd, address, address.length));
    checked('listen', listen(socket.#fd, 16));
    return socket;
  }

  static connect(address: Buffer): BlockingSocket {
    const socket = BlockingSocket.#open(address);
    checked('connect', libc.connect(socket.#fd, address, address.length));
    return socket;
  }

  /** A UDP socket at the address `own` that exchanges datagrams with `peer`. */
  static udp(own: Buffer, peer: Buffer): BlockingSocket {
    const socket = BlockingSocket.#open(own, SOCK_DGRAM);
    checked('bind', libc.bind(socket.#fd, own, own.length));
    checked('connect', libc.connect(socket.#fd, peer, peer.length));
    return socket;
  }

  /** Returns a function that waits until one of these listeners has a connection, and returns that listener. */
  static selector(listeners: readonly BlockingSocket[]): () => BlockingSocket {
    // A `pollfd` is a descriptor, then 16 bits each of wanted and of returned events.
    const entries = Int32Array.from(listeners.flatMap((listener) => [listener.#fd, POLLIN]));
    return () => {
      checked('poll', poll(entries, listeners.length, TIMEOUT_SECONDS * 1_000));
      const ready = listeners.find((_, index) => entries[2 * index + 1] !== POLLIN);
      if (ready === undefined) throw new Error('no listener has got a connection');
      return ready;
    };
  }

  /** An accepted socket inherits these options from its listener. */
  static #open(address: Buffer, type: number = SOCK_STREAM): BlockingSocket {
    const fd = checked('socket', libc.socket(address.readUInt16LE(0), type | SOCK_CLOEXEC, 0));
    for (const option of [SO_RCVTIMEO, SO_SNDTIMEO])
      checked('setsockopt', libc.setsockopt(fd, SOL_SOCKET, option, TIMEOUT, TIMEOUT.length));
    if (type === SOCK_STREAM)
      checked('setsockopt', libc.setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, ON, ON.length));
    return new BlockingSocket(fd);
  }

  accept(): BlockingSocket {
    return new BlockingSocket(checked('accept', accept(this.#fd, null, null)));
  }

  send(data: Uint8Array): void {
    const sent = checked('send', libc.send(this.#fd, data, data.length, 0));
    if (sent < data.length) throw new Error(`sent only ${sent} of ${data.length} bytes`);
  }

  /** Fills `data`. */
  receive(data: Uint8Array): void {
    const received = checked('recv', recv(this.#fd, data, data.length, MSG_WAITALL));
    if (received < data.length) throw new Error(`received only ${received} of ${data.length} bytes`);
  }

  close(): void {
    libc.close(this.#fd);
  }
}

function checked(call: string, result: number): number {
  if (result < 0) throw new Error(`${call} failed with ${getSystemErrorName(-libc.errno())}`);
  return result;
}
