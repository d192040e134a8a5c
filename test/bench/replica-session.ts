/** A client's connections to a service with several replicas. As in packet-cost.ts, this thread owns all ends. */
import type { Namespace } from '../lab/namespace.ts';
import { BlockingSocket, socketAddress } from '../support/blocking-socket.ts';
import { inNamespace } from '../support/in-namespace.ts';
import { exchange, type Pair, sendChunk } from './packet-cost.ts';

const PORT = 7200;
/** So many connections find each replica that is in use. */
const TRIALS = 64;

export interface ReplicatedService extends Pick<Pair, 'client' | 'cgroup'> {
  readonly name: string;
  readonly address: string;
  readonly replicas: readonly Namespace[];
  /** How many of them the client's host should use. */
  readonly used: number;
}

type Ends = readonly [client: BlockingSocket, server: BlockingSocket];

export class ReplicaSession implements Disposable {
  readonly netns: string;
  readonly cgroup: string | undefined;
  readonly #address: Buffer;
  readonly #listeners: readonly BlockingSocket[];
  readonly #chosenListener: () => BlockingSocket;
  /** One connection to each replica in use. They take turns, so that the luck of a hash does not decide the result. */
  readonly #lasting: readonly Ends[];
  #turn = 0;

  /** Throws unless connections reach as many replicas as they should. */
  constructor({ name, client, cgroup, address, replicas, used }: ReplicatedService) {
    this.netns = client.netns;
    this.cgroup = cgroup;
    this.#address = socketAddress(address, PORT);
    this.#listeners = replicas.map(({ netns }) =>
      inNamespace(netns, () => BlockingSocket.listen(socketAddress('0.0.0.0', PORT))),
    );
    this.#chosenListener = BlockingSocket.selector(this.#listeners);
    this.#lasting = inNamespace(client.netns, () => this.#connectToEach());
    if (this.#lasting.length !== used)
      throw new Error(`${name} uses ${this.#lasting.length} replicas instead of ${used}`);
  }

  roundTrip(): void {
    exchange(...this.#nextLasting());
  }

  stream(): void {
    sendChunk(...this.#nextLasting());
  }

  /** Connects, makes one round trip and closes. The thread must be in the client's namespace. */
  connection(): void {
    const client = BlockingSocket.connect(this.#address);
    const server = this.#chosenListener().accept();
    exchange(client, server);
    server.close();
    client.close();
  }

  [Symbol.dispose](): void {
    for (const socket of [...this.#lasting.flat(), ...this.#listeners]) socket.close();
  }

  #connectToEach(): readonly Ends[] {
    const byListener = new Map<BlockingSocket, Ends>();
    for (let done = 0; done < TRIALS; done++) {
      const client = BlockingSocket.connect(this.#address);
      const listener = this.#chosenListener();
      for (const socket of byListener.get(listener) ?? []) socket.close();
      byListener.set(listener, [client, listener.accept()]);
    }
    return [...byListener.values()];
  }

  #nextLasting(): Ends {
    const ends = this.#lasting[this.#turn++ % this.#lasting.length];
    if (ends === undefined) throw new Error('a session has at least one connection');
    return ends;
  }
}
