/** Lasting TCP and UDP connections between two namespaces of a lab, whose two ends this process holds. */
import { type EventEmitter, once } from 'node:events';
import { type AddressInfo, createServer, isIP, type Socket } from 'node:net';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';
import { bind, open } from './sockets.ts';

/** The wait for an echo that may be lost. The kernel carries a packet over all hops within the call that sends it. */
const LOST_MS = 150;
/** The wait for an echo that should come; it allows for a busy machine. */
const ARRIVES_MS = 5_000;

export interface EchoOptions {
  readonly protocol?: 'tcp' | 'udp';
  /** The address to connect to, if NAT makes it another than the server's. */
  readonly via?: string;
  /** The port of a UDP server; by default a free one. */
  readonly port?: number;
}

export class Echo implements Disposable {
  /** The server's port. */
  readonly port: number;
  readonly #send: (text: string) => void;
  readonly #close: () => void;
  readonly #client: EventEmitter;
  #received = '';
  #sent = 0;

  private constructor(port: number, client: EventEmitter, send: (text: string) => void, close: () => void) {
    this.port = port;
    this.#client = client;
    this.#send = send;
    this.#close = close;
    const onData = (data: Buffer): void => {
      this.#received = this.#received.slice(-64) + data;
      client.emit('echo');
    };
    client.on('data', onData).on('message', onData);
  }

  static async open(
    from: Namespace,
    to: Namespace,
    address: string,
    options: EchoOptions = {},
  ): Promise<Echo> {
    const { protocol = 'tcp', via = address } = options;
    if (protocol === 'udp') {
      const [server, client] = [
        await bind(to, address, options.port ?? 0),
        await bind(from, isIP(via) === 4 ? '0.0.0.0' : '::', 0),
      ];
      server.on('message', (data, sender) => server.send(data, sender.port, sender.address));
      const { port } = server.address();
      const close = (): void => {
        for (const socket of [client, server]) socket.close();
      };
      return new Echo(port, client, (text) => client.send(text, port, via), close);
    }
    const { port, client, server } = await connectPair(from, to, via);
    server.pipe(server);
    const close = (): void => {
      for (const socket of [client, server]) socket.destroy();
    };
    return new Echo(port, client, (text) => client.write(text), close);
  }

  /** Sends a line and resolves to whether it comes back. */
  async echoes(waitMs: number = LOST_MS): Promise<boolean> {
    const line = `<${++this.#sent}>`;
    this.#send(line);
    const lost = new AbortController();
    // An echo that is waiting when the time is over still counts: this process may have been busy.
    const timer = setTimeout(() => setImmediate(() => setImmediate(() => lost.abort())), waitMs);
    while (!this.#received.includes(line) && !lost.signal.aborted)
      await once(this.#client, 'echo', { signal: lost.signal }).catch(() => undefined);
    clearTimeout(timer);
    return this.#received.includes(line);
  }

  /** Whether this many lines come back, one after the other. */
  async echoesTimes(count: number): Promise<boolean> {
    for (let done = 0; done < count; done++) if (!(await this.echoes(ARRIVES_MS))) return false;
    return true;
  }

  [Symbol.dispose](): void {
    this.#close();
  }
}

/** Both ends of a new TCP connection. With `clientPort`, the server keeps listening while the connection is open. */
export async function connectPair(
  from: Namespace,
  to: Namespace,
  address: string,
  clientPort?: number,
): Promise<{ readonly port: number; readonly client: Socket; readonly server: Socket }> {
  const listener = createServer({ noDelay: true });
  inNamespace(to.netns, () => listener.listen(0));
  await once(listener, 'listening');
  const { port } = listener.address() as AddressInfo;
  const client = open(from, address, port, undefined, clientPort).setNoDelay();
  const [[server]] = await Promise.all([once(listener, 'connection'), once(client, 'connect')]);
  if (clientPort === undefined) listener.close();
  else client.once('close', () => listener.close());
  for (const socket of [client, server]) socket.on('error', () => undefined);
  return { port, client, server };
}
