/**
 * A UDP socket for encrypted datagrams (datagram-keys.ts). Sending never waits and never reports an error, because the
 * network may lose datagrams anyway. Addresses must be IP addresses, not names.
 */
import { createSocket, type RemoteInfo, type Socket } from 'node:dgram';
import { isIPv4 } from 'node:net';
import { RECEIVE_BUFFER_BYTES } from '../limits.ts';
import { canonicalAddress } from './session.ts';

/** The source or destination of a datagram. */
export interface DatagramAddress {
  readonly address: string;
  readonly port: number;
}

/** If more bytes than this wait for the kernel, further datagrams are dropped. */
const SEND_QUEUE_BYTES_MAX = 1 << 20;

export class DatagramSocket {
  /** Receives each datagram. `frame` is valid until the handler returns. */
  onFrame: (frame: Buffer, from: DatagramAddress) => void = () => undefined;
  #socket: Socket | null = null;
  #isIpv6 = false;

  /** Binds the socket. Rejects with the error of the operating system. */
  bind(host: string, port: number): Promise<void> {
    this.#isIpv6 = host.includes(':');
    const socket = createSocket({
      type: this.#isIpv6 ? 'udp6' : 'udp4',
      // IP addresses need no resolver. The default one would delay each datagram by a turn of the event loop.
      lookup: (address, _options, done) => done(null, address, this.#isIpv6 ? 6 : 4),
    });
    return new Promise((resolve, reject) => {
      socket.once('error', (error) => {
        socket.close();
        reject(error);
      });
      socket.bind({ address: host, port, exclusive: true }, () => {
        socket.removeAllListeners('error');
        // Ignore socket errors: they are ICMP errors for earlier datagrams, and Raft copes with lost datagrams.
        socket.on('error', () => undefined);
        socket.on('message', (frame, from) => this.#receive(frame, from));
        askForReceiveBuffer(socket);
        this.#socket = socket;
        resolve();
      });
    });
  }

  send(frame: Buffer, to: DatagramAddress): void {
    const socket = this.#socket;
    if (socket === null || socket.getSendQueueSize() > SEND_QUEUE_BYTES_MAX) return;
    const address = this.#isIpv6 && isIPv4(to.address) ? `::ffff:${to.address}` : to.address;
    if (this.#isIpv6 === address.includes(':')) socket.send(frame, to.port, address);
  }

  close(): Promise<void> {
    const socket = this.#socket;
    this.#socket = null;
    return new Promise((resolve) => {
      if (socket === null) resolve();
      else socket.close(() => resolve());
    });
  }

  #receive(frame: Buffer, from: RemoteInfo): void {
    this.onFrame(frame, { address: canonicalAddress(from.address), port: from.port });
  }
}

/**
 * Requests a larger receive buffer. Linux silently grants less if its limit is lower, other systems refuse. A smaller
 * buffer only loses more datagrams in a burst.
 */
function askForReceiveBuffer(socket: Socket): void {
  for (let bytes = RECEIVE_BUFFER_BYTES; socket.getRecvBufferSize() < bytes; bytes /= 2) {
    try {
      socket.setRecvBufferSize(bytes);
      return;
    } catch {
      // The size was refused: try half of it.
    }
  }
}
