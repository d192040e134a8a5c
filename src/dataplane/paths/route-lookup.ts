/**
 * Asks the kernel's route lookup which peers are on our L2: those whose public address is reached through our interface
 * without a router. It asks again whenever links, addresses, routes or rules change, so that it notices a VPN that
 * comes up.
 *
 * The lookup says where packets are meant to go. Whether they arrive is for probes to find out.
 */
import { TokenBucket } from '../../../raft/token-bucket.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import { Worker } from '../../lib/async/worker.ts';
import { haveSameFields } from '../../lib/collections/immutable.ts';
import { hostCidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { RouteAnswer } from '../../lib/net/link.ts';
import { type Kernel, KernelError, type KernelEvent } from '../../linux/kernel.ts';
import { ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import type { DirectLookup } from './path-setup.ts';

/** The rate limit for lookup passes that kernel events cause, so that a busy routing daemon cannot keep us busy too. */
const ROUNDS_BURST = 10;
const ROUNDS_PER_SECOND = 4;
const NOTHING: ReadonlyMap<Ip, DirectLookup> = new Map();

export interface RouteLookupOptions {
  readonly kernel: Pick<Kernel, 'lookup' | 'onEvent' | 'watchNetworks'>;
  /** Called when the result for a known peer has changed. Results for new peers are there when `setPeers` resolves. */
  readonly onChange: () => void;
}

export class RouteLookup implements AsyncDisposable {
  readonly #options: RouteLookupOptions;
  readonly #throttle = new TokenBucket({ burst: ROUNDS_BURST, intervalMs: 1_000 / ROUNDS_PER_SECOND });
  readonly #worker: Worker;
  readonly #stopListening: () => void;
  #iface: string | null = null;
  #peers: readonly Ip[] = [];
  /** The interfaces that lead to any peer. */
  readonly #usedInterfaces = new Set<string>();
  #results: ReadonlyMap<Ip, DirectLookup> = new Map();
  /**
   * True if the cached results may be stale, so the next pass must look up the route to every peer, not only new ones.
   */
  #isOutdated = false;

  constructor(options: RouteLookupOptions) {
    this.#options = options;
    this.#worker = new Worker({
      run: () => this.#round(),
      onError: (error) => {
        // The earlier results stay until the kernel answers again.
        if (!(error instanceof KernelError)) throw error;
      },
    });
    this.#stopListening = options.kernel.onEvent((event) => this.#onEvent(event));
  }

  /** The results by public address of the peer. */
  get results(): ReadonlyMap<Ip, DirectLookup> {
    return this.#results;
  }

  /**
   * Replaces the peers, and resolves when there is a result for each. Only new peers are looked up, unless the
   * interface has changed.
   */
  async setPeers(iface: string, peers: readonly Ip[]): Promise<void> {
    if (iface !== this.#iface) this.#isOutdated = true;
    this.#iface = iface;
    this.#peers = [...new Set(peers)];
    this.#options.kernel.watchNetworks('route-lookup', this.#peers.map(hostCidr));
    await this.#worker.finish();
  }

  close(): Promise<void> {
    this.#stopListening();
    return this.#worker.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #onEvent(event: KernelEvent): void {
    if (event.kind === 'neighbour' || event.kind === 'mac') return;
    if (event.kind === 'route' && event.protocol === ROUTE_PROTOCOL) return;
    if ((event.kind === 'link' || event.kind === 'address') && this.#isOfContainer(event.iface)) return;
    if (this.#isOutdated) return;
    this.#isOutdated = true;
    this.#worker.wake(this.#throttle.take(performance.now()));
  }

  /**
   * Whether an interface is a container's. Its events are ignored, because containers come and go all the time, and
   * a refresh takes a route lookup for every peer.
   */
  #isOfContainer(iface: string | null): boolean {
    return iface?.startsWith('veth') === true && iface !== this.#iface && !this.#usedInterfaces.has(iface);
  }

  async #lookUp(peer: Ip, iface: string): Promise<DirectLookup> {
    const answer = await this.#options.kernel.lookup(peer);
    if (answer?.iface) this.#usedInterfaces.add(answer.iface);
    return directLookup(peer, iface, answer);
  }

  async #round(): Promise<void> {
    const [iface, known] = [this.#iface, this.#isOutdated ? NOTHING : this.#results];
    if (iface === null) return;
    if (this.#isOutdated) this.#usedInterfaces.clear();
    this.#isOutdated = false;
    const results = new Map<Ip, DirectLookup>();
    let changed = false;
    try {
      for (const peer of this.#peers) {
        const before = this.#results.get(peer);
        const result = known.get(peer) ?? (await this.#lookUp(peer, iface));
        changed ||= before !== undefined && before !== result && !haveSameFields(before, result);
        results.set(peer, result);
      }
    } catch (error) {
      this.#isOutdated = true;
      throw error;
    }
    this.#results = results;
    if (changed) this.#options.onChange();
  }
}

export function directLookup(peer: Ip, iface: string, answer: RouteAnswer | null): DirectLookup {
  const not = (reason: string): DirectLookup => ({ direct: false, reason });
  if (isPlaceholder(peer))
    return { direct: false, reason: 'its last address now belongs to another host', isUnusable: true };
  if (answer === null)
    return { direct: false, reason: `this host has no route to ${peer}`, isUnrouted: true };
  if (answer.type === 'local')
    return {
      direct: false,
      reason: `it advertises ${peer}, which is an address of this host`,
      isUnusable: true,
    };
  if (answer.type !== 'unicast') return not(`${peer} is not a unicast address on this host`);
  if (answer.gateway !== null) return not(`${peer} is behind the router ${answer.gateway}`);
  if (answer.iface !== iface)
    return not(`${peer} is on ${answer.iface ?? 'an unknown interface'}, not on ${iface}`);
  return { direct: true };
}
