/** Holds TCP connections with usual and unusual ports open across an event, and tells what has become of each. */
import { EventEmitter, once } from 'node:events';
import { createServer, type Server, type Socket } from 'node:net';
import { setTimeout } from 'node:timers/promises';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';
import { open } from './sockets.ts';

export const LOW_PORT = 7_000;
/** Above the ports that Linux gives to clients. */
export const HIGH_PORT = 61_500;
const PORT_KINDS = ['usual ports', 'low client port', 'high server port'] as const;
/** A connection hangs if a message has not crossed it after six retransmissions. */
const HANG_MS = 15_000;
const OPEN_MS = 60_000;
const BUSY_EVERY_MS = 200;
/** By then the agent has checked a resumed connection. A check that leaves the connection alone cannot be observed. */
const CHECKED_MS = 4_000;

export type Use = 'client first' | 'server first' | 'busy' | 'half closed';
export type Outcome = 'works' | 'hangs' | 'reset';

export interface Path {
  readonly name: string;
  /** The client's namespace. */
  readonly namespace: Namespace;
  /** The address that the client dials. */
  readonly address: string;
  /** Added to the server's ports, for ports that are published. */
  readonly portOffset: number;
  /** Set if the client also listens on its source port, as peer-to-peer programs do. */
  readonly hasListeningClient?: true;
}

interface Held {
  readonly name: string;
  readonly use: Use;
  readonly client: Socket;
  readonly server: Socket;
  /** The socket that listens on the client's port. */
  readonly listener: Server | null;
  /** Resolves when the client gets an error or the end of the stream. */
  readonly ended: Promise<unknown>;
}

export class HeldConnections implements Disposable {
  readonly #listeners: Server[] = [];
  /** Emits the server's socket under the name that its client has sent. */
  readonly #accepted = new EventEmitter().setMaxListeners(0);
  #nextLowPort = 10_000;

  async serve({ netns }: Namespace): Promise<void> {
    for (const port of [LOW_PORT, HIGH_PORT]) {
      const listener = createServer({ allowHalfOpen: true, noDelay: true }, (socket) => {
        socket.on('error', () => undefined).unref();
        socket.once('data', (name) => this.#accepted.emit(String(name), socket));
      });
      this.#listeners.push(inNamespace(netns, () => listener.listen(port)));
      await once(listener, 'listening');
    }
  }

  async across(
    paths: readonly Path[],
    uses: readonly Use[],
    event: () => Promise<unknown>,
  ): Promise<ReadonlyMap<string, Outcome>> {
    const opening = paths.flatMap((path) =>
      PORT_KINDS.flatMap((ports) => uses.map((use) => this.#open(path, ports, use))),
    );
    const all = await Promise.all(opening);
    const busy = all.filter(({ use }) => use === 'busy');
    const timer = setInterval(() => {
      for (const { client } of busy) client.write('.');
    }, BUSY_EVERY_MS);
    try {
      // A delayed acknowledgement would be the first packet after the event.
      for (const { client } of busy.slice(0, 1)) for (const _ of [1, 2]) await receives(client, '.');
      await event();
      return new Map(await Promise.all(all.map(async (held) => [held.name, await outcomeOf(held)] as const)));
    } finally {
      clearInterval(timer);
      for (const socket of all.flatMap(({ client, server }) => [client, server])) socket.destroy();
      for (const { listener } of all) listener?.close();
    }
  }

  [Symbol.dispose](): void {
    for (const listener of this.#listeners) listener.close();
  }

  async #open(path: Path, ports: (typeof PORT_KINDS)[number], use: Use): Promise<Held> {
    const name = `${path.name}, ${ports}, ${use}`;
    const serverPort = (ports === 'high server port' ? HIGH_PORT : LOW_PORT) + path.portOffset;
    const clientPort = ports === 'low client port' ? this.#nextLowPort++ : undefined;
    // Only a client that has bound its socket shares its port with a listener.
    const source = path.hasListeningClient && '0.0.0.0';
    const client = open(path.namespace, path.address, serverPort, source, clientPort).setNoDelay();
    const ended = new Promise((resolve) => client.on('error', resolve).on('end', resolve).resume());
    client.write(name);
    const [server] = await once(this.#accepted, name, { signal: AbortSignal.timeout(OPEN_MS) }).catch(() => {
      throw new Error(`The connection did not open: ${name}`);
    });
    server.pipe(server, { end: false });
    const listener = path.hasListeningClient ? await listenOnPortOf(client, path.namespace) : null;
    if (use === 'half closed') client.end();
    return { name, use, client, server, listener, ended };
  }
}

async function listenOnPortOf(client: Socket, { netns }: Namespace): Promise<Server> {
  const listener = inNamespace(netns, () => createServer().listen(client.localPort));
  await once(listener, 'listening');
  return listener;
}

function outcomeOf({ use, client, server, listener, ended }: Held): Promise<Outcome> {
  const converse = async (): Promise<Outcome> => {
    if (use === 'server first' || use === 'half closed') {
      server.write('S');
      await receives(client, 'S');
    }
    if (use !== 'half closed') {
      client.write('C');
      await receives(client, 'C');
    }
    if (listener !== null) {
      await setTimeout(CHECKED_MS);
      server.write('L');
      await receives(client, 'L');
    }
    return 'works';
  };
  return Promise.race([
    converse(),
    ended.then((): Outcome => 'reset'),
    setTimeout<Outcome>(HANG_MS, 'hangs'),
  ]);
}

function receives(socket: Socket, letter: string): Promise<void> {
  return new Promise((resolve) => socket.on('data', (data) => data.includes(letter) && resolve()));
}
