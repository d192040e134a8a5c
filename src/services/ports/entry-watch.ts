/**
 * Polls what an entry host gets no events for: the ports on which its programs listen, and whether the tunnel
 * to each target works.
 */
import { isDeepStrictEqual } from 'node:util';
import type { ForwardedPort } from '../../cluster/state/ports/forwarded-ports.ts';
import { type PortRange, rangesOverlap, rangeText } from '../../config/ports.ts';
import { TRANSIT_PROBE_PORT } from '../../dataplane/transit/addressing.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { System } from '../../linux/system.ts';

const POLL_MS = 5_000;
/** The polling interval while a target does not respond, or a new socket does not count yet. */
const RECHECK_MS = 1_000;
/** The timeout of a probe: long enough for a SYN to be retransmitted. */
const PROBE_MS = 2_500;

/**
 * How long a port still counts as used after its program has stopped listening, so that clients are not forwarded to
 * another host while the program restarts.
 */
const KEPT_MS = 30_000;

interface ObservedSocket {
  readonly socket: PortRange;
  /** The time from which the socket counts as using its port. */
  readonly fromMs: number;
  readonly lastSeenMs: number;
}

export type WatchedSystem = Pick<System, 'listeningPorts' | 'probePort'>;

export interface Watched {
  readonly ports: readonly ForwardedPort[];
  /** The ports of containers, on which docker-proxy listens. */
  readonly published: readonly PortRange[];
  /** The transit addresses of the targets. */
  readonly addresses: readonly Ip[];
}

export class EntryWatch implements AsyncDisposable {
  /** The watched ports on which a program listens. */
  sockets: readonly PortRange[] = [];
  unresponsive: ReadonlySet<Ip> = new Set();
  readonly #system: WatchedSystem;
  readonly #worker: Worker;
  readonly #onChange: () => void;
  #watched: Watched = { ports: [], published: [], addresses: [] };
  readonly #observedSockets = new Map<string, ObservedSocket>();

  constructor(system: WatchedSystem, onChange: () => void, onError: (error: unknown) => void) {
    this.#system = system;
    this.#onChange = onChange;
    this.#worker = new Worker({ run: (signal) => this.#poll(signal), onError });
  }

  /**
   * Sets what to watch. If the ports have changed, listening sockets count at once, so that a joining host does not
   * briefly forward a port that one of its own programs uses.
   */
  watch(watched: Watched): void {
    const before = this.#watched;
    this.#watched = watched;
    if (!isDeepStrictEqual(watched.ports, before.ports)) this.#readSockets(0);
    if (watched.ports.length > 0 && !isDeepStrictEqual(watched, before)) this.#worker.wake();
  }

  /** Resolves after a poll that has begun after this call. */
  refresh(): Promise<void> {
    return this.#worker.finish();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #poll(signal: AbortSignal): Promise<void> {
    const { ports, addresses } = this.#watched;
    const states = await Promise.all(
      addresses.map((to) =>
        this.#system.probePort({ to, port: TRANSIT_PROBE_PORT }, deadline(PROBE_MS, signal)),
      ),
    );
    if (signal.aborted) return;
    const before = [this.sockets, this.unresponsive];
    this.unresponsive = new Set(addresses.filter((_, index) => states[index] === 'filtered'));
    // Count a new socket only after a delay, because it may not be a server on this host: docker-proxy listens before
    // Docker reports its container, and a UDP client's socket looks like a server's.
    this.#readSockets(POLL_MS);
    if (!isDeepStrictEqual([this.sockets, this.unresponsive], before)) this.#onChange();
    const isSettled = this.unresponsive.size === 0 && this.sockets.length === this.#observedSockets.size;
    if (ports.length > 0) this.#worker.wake(isSettled ? POLL_MS : RECHECK_MS);
  }

  /** Updates `sockets` from the listening ports. A new socket counts once it has lasted for `delayMs`. */
  #readSockets(delayMs: number): void {
    const { ports, published } = this.#watched;
    const nowMs = performance.now();
    for (const socket of ports.length === 0 ? [] : this.#system.listeningPorts()) {
      const fromMs = this.#observedSockets.get(rangeText(socket))?.fromMs ?? nowMs + delayMs;
      this.#observedSockets.set(rangeText(socket), { socket, fromMs, lastSeenMs: nowMs });
    }
    const sockets: PortRange[] = [];
    for (const [key, { socket, fromMs, lastSeenMs }] of this.#observedSockets) {
      const port = ports.find((range) => rangesOverlap(range, socket));
      const isPublished = published.some((range) => rangesOverlap(range, socket));
      const hasLasted = lastSeenMs >= fromMs;
      const keptMs = hasLasted && port?.on === 'all' ? KEPT_MS : 0;
      if (port === undefined || isPublished || nowMs > lastSeenMs + keptMs) this.#observedSockets.delete(key);
      else if (hasLasted) sockets.push(socket);
    }
    this.sockets = sockets;
  }
}
