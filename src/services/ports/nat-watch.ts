/** Follows the NAT rules of other programs while this host is an entry host or a target host. On other hosts it reads nothing. */
import { isDeepStrictEqual } from 'node:util';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { involves, isTarget } from '../../cluster/state/ports/forwarded-ports.ts';
import { type PortRange, rangesOverlap, targetRange } from '../../config/ports.ts';
import { createGuard } from '../../lib/async/supervisor.ts';
import { Worker } from '../../lib/async/worker.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { ipFamily } from '../../lib/net/ip.ts';
import type { RulesReader } from '../../linux/firewall/read/rules-reader.ts';
import type { RuleChanges } from '../../linux/firewall/ruleset-watch.ts';
import type { KernelEvent } from '../../linux/kernel.ts';
import type { HostKernel } from '../../linux/system.ts';
import type { Catalog, Feature } from '../catalog/catalog.ts';
import { type HostNat, hostNat, type NatNetwork, NO_NAT } from './host-nat.ts';
import { exposureOf } from './nat-clients.ts';

/**
 * The pause after a read, as a multiple of the read's duration, so that short reads use at most a tenth of the
 * time. `CpuBudget` is not used, because it would not count the child processes of a read.
 */
const PAUSE_FACTOR = 9;
/** The longest pause, so that a conflict is noticed by then however long a read takes. */
const PAUSE_MS_MAX = 7_000;

export interface NatWatchOptions {
  readonly nodeId: NodeId;
  /** A reader that includes kube-proxy's Services. */
  readonly reader: Pick<RulesReader, 'read'>;
  readonly rules: RuleChanges;
  readonly kernel: Pick<HostKernel, 'interfaces' | 'defaultRoutes' | 'onEvent'>;
  readonly onChange: () => void;
  readonly onError: (error: unknown) => void;
}

/** Reads the host's NAT rules once. Unreadable rules count as no NAT; the firewall reports that failure. */
export async function readHostNat(
  reader: NatWatchOptions['reader'],
  kernel: NatWatchOptions['kernel'],
): Promise<HostNat> {
  return readRules(reader, await readNetwork(kernel), []);
}

async function readNetwork(kernel: NatWatchOptions['kernel']): Promise<NatNetwork> {
  const interfaces = await kernel.interfaces();
  const addresses = interfaces.addresses.filter(({ ip }) => ipFamily(ip) === 4);
  return { addresses, exposure: exposureOf(interfaces, await kernel.defaultRoutes()) };
}

function mayChangeNetwork(event: KernelEvent): boolean {
  if (event.kind === 'address') return !event.iface?.startsWith('veth');
  return event.kind === 'overflow' || (event.kind === 'route' && event.dst === '0.0.0.0/0');
}

async function readRules(
  reader: NatWatchOptions['reader'],
  network: NatNetwork,
  published: readonly PortRange[],
): Promise<HostNat> {
  try {
    return hostNat(await reader.read(4), network, published);
  } catch (error) {
    if (error instanceof TsflannelError) return NO_NAT;
    throw error;
  }
}

export class NatWatch implements Feature {
  readonly problems: Feature['problems'] = [];
  current: HostNat = NO_NAT;
  readonly #options: NatWatchOptions;
  readonly #guard = createGuard();
  readonly #worker: Worker;
  readonly #unsubscribes: readonly (() => void)[];
  /**
   * The published ports of local containers to which forwarded ports lead. Null while the host is neither an entry
   * host nor a target host.
   */
  #published: readonly PortRange[] | null = null;
  /** What `current` was read from: the fingerprint of the rules, and `#published`. Null before the first read. */
  #inputs: readonly unknown[] | null = null;
  /** The addresses and interfaces that `current` was read with. */
  #network: NatNetwork | null = null;
  #mayNetworkDiffer = false;
  /** The earliest time for the next read. Infinite during a read, whose end decides the pause. */
  #readNotBeforeMs = 0;

  constructor(options: NatWatchOptions) {
    this.#options = options;
    this.#worker = new Worker({ run: () => this.#read(), onError: options.onError });
    this.#unsubscribes = [
      options.rules.onChange(() => this.#guard(() => this.#readSoon())),
      options.kernel.onEvent((event) => {
        if (!mayChangeNetwork(event)) return;
        this.#mayNetworkDiffer = true;
        this.#guard(() => this.#readSoon());
      }),
    ];
  }

  update({ settings, local }: Catalog): void {
    const { nodeId } = this.#options;
    const ports = settings.ports?.list.filter((port) => involves(port, nodeId)) ?? [];
    const arriving = ports.filter((port) => isTarget(port, nodeId)).map(targetRange);
    const isAwaited = (range: PortRange): boolean => arriving.some((each) => rangesOverlap(each, range));
    const bindings = arriving.length === 0 ? [] : (local ?? []).flatMap(({ bindings = [] }) => bindings);
    const published = bindings.filter((binding) => binding.scope === 'all' && isAwaited(binding));
    this.#published = ports.length === 0 ? null : published;
    this.#readSoon();
  }

  /** Resolves when the rules have been read at least once since this host became an entry or a target. */
  async awaitFirstRead(): Promise<void> {
    if (this.#published !== null && this.#inputs === null) await this.#worker.finish();
  }

  /** Resolves when `current` has all changes up to this call. */
  async catchUp(): Promise<void> {
    if (this.#isBehind()) await this.#worker.finish();
  }

  /**
   * Reads the NAT rules now, even on a host that is neither an entry nor a target. Leaves `current` alone.
   */
  readOnce(): Promise<HostNat> {
    return readHostNat(this.#options.reader, this.#options.kernel);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const unsubscribe of this.#unsubscribes) unsubscribe();
    await this.#worker.close();
  }

  #presentInputs(): readonly unknown[] | null {
    const { rules } = this.#options;
    return this.#published && [rules.hostState(), rules.servicesState(), this.#published];
  }

  #isBehind(): boolean {
    if (this.#published !== null && this.#mayNetworkDiffer) return true;
    return !isDeepStrictEqual(this.#presentInputs(), this.#inputs);
  }

  #readSoon(): void {
    if (this.#isBehind()) this.#worker.wake(Math.max(0, this.#readNotBeforeMs - performance.now()));
  }

  async #read(): Promise<void> {
    if (!this.#isBehind()) return;
    const beganMs = performance.now();
    this.#readNotBeforeMs = Number.POSITIVE_INFINITY;
    const nat = await this.#readChanges().finally(() => {
      const endedMs = performance.now();
      this.#readNotBeforeMs = endedMs + Math.min(PAUSE_FACTOR * (endedMs - beganMs), PAUSE_MS_MAX);
    });
    this.#readSoon();
    if (isDeepStrictEqual(nat, this.current)) return;
    this.current = nat;
    this.#options.onChange();
  }

  async #readChanges(): Promise<HostNat> {
    const published = this.#published;
    const inputs = this.#presentInputs();
    this.#mayNetworkDiffer = false;
    try {
      const network = published && (await readNetwork(this.#options.kernel));
      // Skip reading the rules if nothing has changed. Most kernel events only renew an address.
      if (isDeepStrictEqual([inputs, network], [this.#inputs, this.#network])) return this.current;
      const nat = published && network ? await readRules(this.#options.reader, network, published) : NO_NAT;
      this.#inputs = inputs;
      this.#network = network;
      return nat;
    } catch (error) {
      this.#mayNetworkDiffer = true;
      throw error;
    }
  }
}
