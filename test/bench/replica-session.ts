/** A client's connections to a service with several replicas. As in packet-cost.ts, this thread owns all ends. */

import { BlockingSocket, socketAddress } from '../support/lab/blocking-socket.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { exchange, type Pair, sendChunk } from './packet-cost.ts';

/** Each session has its own port, because sessions may share replicas. */
let nextPort = 7200;
/** So many connections find each replica that is in use. */
const TRIALS = 64;

export interface ReplicatedService extends Pick<Pair, 'client' | 'cgroup'> {
  readonly name: string;
  /** New connections use these in turns. */
  readonly addresses: readonly string[];
  readonly replicas: readonly Namespace[];
  /** How many of them the client's host should use. */
  readonly used: number;
}

type Ends = readonly [client: BlockingSocket, server: BlockingSocket];

export class ReplicaSession implements Disposable {
  readonly netns: string;
  readonly cgroup: string | undefined;
  readonly #addresses: readonly Buffer[];
  readonly #listeners: readonly BlockingSocket[];
  readonly #chosenListener: () => BlockingSocket;
  /** One connection to each replica in use. They take turns, so that the luck of a hash does not decide the result. */
  readonly #lasting: readonly Ends[];
  #turn = 0;

  /** Throws unless connections reach as many replicas as they should. */
  constructor({ name, client, cgroup, addresses, replicas, used }: ReplicatedService) {
    this.netns = client.netns;
    this.cgroup = cgroup;
    const port = nextPort++;
    this.#addresses = addresses.map((address) => socketAddress(address, port));
    this.#listeners = replicas.map(({ netns }) =>
      inNamespace(netns, () => BlockingSocket.listen(socketAddress('0.0.0.0', port))),
    );
    this.#chosenListener = BlockingSocket.selector(this.#listeners);
    this.#lasting = inNamespace(client.netns, () => this.#connectToEach());
    if (this.#lasting.length !== used)
      throw new Error(`${name} uses ${this.#lasting.length} replicas instead of ${used}`);
  }

  roundTrip(): void {
    exchange(...this.#nextOf(this.#lasting));
  }

  stream(): void {
    sendChunk(...this.#nextOf(this.#lasting));
  }

  /** Connects, makes one round trip and closes. The thread must be in the client's namespace. */
  connection(): void {
    const client = BlockingSocket.connect(this.#nextOf(this.#addresses));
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
      const client = BlockingSocket.connect(this.#nextOf(this.#addresses));
      const listener = this.#chosenListener();
      for (const socket of byListener.get(listener) ?? []) socket.close();
      byListener.set(listener, [client, listener.accept()]);
    }
    return [...byListener.values()];
  }

  #nextOf<T>(items: readonly T[]): T {
    const item = items[this.#turn++ % items.length];
    if (item === undefined) throw new Error('a service needs an address and a replica');
    return item;
  }
}
