/**
 * Counts the bytes that this process sends, from the moment this file is imported. It wraps Node's sockets, so the
 * figures do not rely on the code that is measured.
 */
import { Socket as DatagramSocket } from 'node:dgram';
import { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';

export interface Traffic {
  readonly datagrams: number;
  /** The bytes of the UDP payloads, including the overhead of encryption. */
  readonly datagramBytes: number;
  /** The bytes written to TLS streams, before encryption. */
  readonly streamBytes: number;
}

/** The size of a datagram's IPv4 and UDP headers together. */
export const DATAGRAM_HEADER_BYTES = 28;

let datagrams = 0;
let datagramBytes = 0;
let streamBytes = 0;

DatagramSocket.prototype.send = new Proxy(DatagramSocket.prototype.send, {
  apply: (send, socket, parameters: [Uint8Array]) => {
    datagrams += 1;
    datagramBytes += parameters[0].length;
    Reflect.apply(send, socket, parameters);
  },
});

// Wraps `write` of Socket and not of TLSSocket, because connect() replaces a socket's `write` with this one.
Socket.prototype.write = new Proxy(Socket.prototype.write, {
  apply: (write, socket, parameters: [Uint8Array]) => {
    if (socket instanceof TLSSocket) streamBytes += parameters[0].length;
    return Reflect.apply(write, socket, parameters);
  },
});

export function traffic(): Traffic {
  return { datagrams, datagramBytes, streamBytes };
}
