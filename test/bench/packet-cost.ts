/**
 * Measures the CPU time that TCP costs between pairs of namespaces. This thread owns both ends of each connection, so
 * the kernel carries every packet over all hops within a call of this thread, and nothing waits for the scheduler. The
 * pairs take turns of a few milliseconds, so that load on the machine affects them alike.
 *
 * A kernel with CONFIG_IRQ_TIME_ACCOUNTING does not charge a thread for forwarding, and all paths look alike there.
 */
import { setImmediate as yieldToEvents } from 'node:timers/promises';
import koffi from 'koffi';
import type { Namespace } from '../lab/namespace.ts';
import { BlockingSocket, socketAddress } from '../support/blocking-socket.ts';
import { inNamespace } from '../support/in-namespace.ts';
import { inTurns, type Relative } from './statistics.ts';

const readClock: (clock: number, time: BigInt64Array) => number = koffi
  .load(null)
  .func('int clock_gettime(int, void *)');
const CLOCK_THREAD_CPUTIME_ID = 3;
const PORT = 7000;
const REQUEST = new Uint8Array(64);
/** The most that the kernel carries as one packet with segmentation offload, in round numbers. */
const CHUNK = new Uint8Array(60_000);
/** The operations that begin a turn without being measured, while the processor's caches fill. */
const WARM_UP = 3;

export interface Pair {
  readonly client: Namespace;
  readonly server: Namespace & { readonly address: string };
  /** The address to connect to, if it is not the server's own. */
  readonly via?: string;
}

/** For each kind of work, microseconds of CPU time and the speed relative to the first pair. */
export type PacketCost = Readonly<Record<'roundTrip' | 'stream' | 'connection', Relative>>;

/** A listener and an established connection to it. */
class Session {
  readonly netns: string;
  readonly #address: Buffer;
  readonly #listener: BlockingSocket;
  readonly #client: BlockingSocket;
  readonly #server: BlockingSocket;

  constructor({ client, server, via }: Pair) {
    this.netns = client.netns;
    // The same server may also be measured at its own address.
    const port = via === undefined ? PORT : PORT + 1;
    this.#address = socketAddress(via ?? server.address, port);
    this.#listener = inNamespace(server.netns, () =>
      BlockingSocket.listen(socketAddress(server.address, port)),
    );
    this.#client = inNamespace(client.netns, () => BlockingSocket.connect(this.#address));
    this.#server = this.#listener.accept();
  }

  roundTrip(): void {
    exchange(this.#client, this.#server);
  }

  stream(): void {
    this.#client.send(CHUNK);
    this.#server.receive(CHUNK);
  }

  /** Connects, makes one round trip and closes. The thread must be in the client's namespace. */
  connection(): void {
    const client = BlockingSocket.connect(this.#address);
    const server = this.#listener.accept();
    exchange(client, server);
    server.close();
    client.close();
  }

  close(): void {
    for (const socket of [this.#server, this.#client, this.#listener]) socket.close();
  }
}

function exchange(client: BlockingSocket, server: BlockingSocket): void {
  client.send(REQUEST);
  server.receive(REQUEST);
  server.send(REQUEST);
  client.receive(REQUEST);
}

/** Returns a result for each pair. */
export async function measurePacketCost(
  pairs: readonly Pair[],
  rounds: number,
): Promise<readonly PacketCost[]> {
  const sessions = pairs.map((pair) => new Session(pair));
  const measure = (work: keyof PacketCost, count: number): Promise<readonly Relative[]> =>
    inTurns(sessions, rounds, async (session) => {
      // The agents' Docker engines are served by this process.
      await yieldToEvents();
      return inNamespace(session.netns, () => cpuMicroseconds(() => session[work](), count));
    });
  try {
    const roundTrips = await measure('roundTrip', 50);
    const streams = await measure('stream', 30);
    const connections = await measure('connection', 6);
    return roundTrips.flatMap((roundTrip, index) => {
      const [stream, connection] = [streams[index], connections[index]];
      return stream && connection ? { roundTrip, stream, connection } : [];
    });
  } finally {
    for (const session of sessions) session.close();
  }
}

/** The mean CPU time of `count` calls. */
function cpuMicroseconds(operation: () => void, count: number): number {
  for (let done = 0; done < WARM_UP; done++) operation();
  const start = threadMicroseconds();
  for (let done = 0; done < count; done++) operation();
  return (threadMicroseconds() - start) / count;
}

function threadMicroseconds(): number {
  const time = new BigInt64Array(2);
  readClock(CLOCK_THREAD_CPUTIME_ID, time);
  return Number(time[0]) * 1e6 + Number(time[1]) / 1e3;
}
