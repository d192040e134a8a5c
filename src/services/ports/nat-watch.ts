/** Follows the NAT rules of other programs while this host is an entry host or a target host. On other hosts it reads nothing. */
import { isDeepStrictEqual } from 'node:util';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { involves, isTarget } from '../../cluster/state/ports/forwarded-ports.ts';
import { type PortRange, rangesOverlap, targetRange } from '../../config/ports.ts';
import { ForeignTables } from '../../dataplane/firewall/drivers/foreign-tables.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { Worker } from '../../lib/worker.ts';
import type { Exec } from '../../linux/firewall/exec.ts';
import type { RuleChanges } from '../../linux/firewall/ruleset-watch.ts';
import type { HostKernel } from '../../linux/system.ts';
import type { Catalog, Feature } from '../catalog/catalog.ts';
import { type HostNat, hostNat, NO_NAT } from './host-nat.ts';

/** A read starts up to four programs, so the pause after it is this many times as long as it took. */
const PAUSE_FACTOR = 10;
const PAUSE_MS_MAX = 2_000;

export interface NatWatchOptions {
  readonly nodeId: NodeId;
  readonly exec: Exec;
  readonly rules: RuleChanges;
  readonly kernel: Pick<HostKernel, 'interfaces'>;
  readonly onChange: () => void;
  readonly onError: (error: unknown) => void;
}

/** Reads once. Rules that cannot be read count against no port; the firewall reports that failure. */
export async function readHostNat(
  tables: ForeignTables,
  kernel: NatWatchOptions['kernel'],
  published: readonly PortRange[] = [],
): Promise<HostNat> {
  try {
    const [ruleset, { addresses }] = await Promise.all([tables.read(4), kernel.interfaces()]);
    return hostNat(ruleset, addresses, published);
  } catch (error) {
    if (error instanceof TsflannelError) return NO_NAT;
    throw error;
  }
}

export class NatWatch implements Feature {
  readonly problems: Feature['problems'] = [];
  current: HostNat = NO_NAT;
  readonly #options: NatWatchOptions;
  readonly #tables: ForeignTables;
  readonly #reader: Worker;
  readonly #unsubscribe: () => void;
  /** The ports that containers publish, and that are forwarded to this host. Null while the host has no role. */
  #published: readonly PortRange[] | null = null;
  /** What `current` was read from: the fingerprint of the rules, and `#published`. Null before the first read. */
  #inputs: readonly unknown[] | null = null;
  #readNotBeforeMs = 0;

  constructor(options: NatWatchOptions) {
    this.#options = options;
    this.#tables = new ForeignTables(options.exec, options.rules);
    this.#reader = new Worker({ run: () => this.#read(), onError: options.onError });
    this.#unsubscribe = options.rules.onChange(() => this.#readSoon());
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

  /** Resolves at once if the rules have been read since this host got its role. */
  async awaitFirstRead(): Promise<void> {
    if (this.#published !== null && this.#inputs === null) await this.#reader.finish();
  }

  /** Resolves when `current` has all changes up to this call. */
  async catchUp(): Promise<void> {
    if (this.#isBehind()) await this.#reader.finish();
  }

  /** Also reads on a host without a role, and leaves `current` alone. */
  readOnce(): Promise<HostNat> {
    return readHostNat(this.#tables, this.#options.kernel);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#unsubscribe();
    await this.#reader.close();
  }

  #presentInputs(): readonly unknown[] | null {
    return this.#published && [this.#options.rules.hostState(), this.#published];
  }

  #isBehind(): boolean {
    return !isDeepStrictEqual(this.#presentInputs(), this.#inputs);
  }

  #readSoon(): void {
    if (this.#isBehind()) this.#reader.wake(Math.max(0, this.#readNotBeforeMs - performance.now()));
  }

  async #read(): Promise<void> {
    if (!this.#isBehind()) return;
    const { kernel, onChange } = this.#options;
    const published = this.#published;
    const beganMs = performance.now();
    const inputs = this.#presentInputs();
    const nat = published === null ? NO_NAT : await readHostNat(this.#tables, kernel, published);
    const endedMs = performance.now();
    this.#readNotBeforeMs = endedMs + Math.min(PAUSE_FACTOR * (endedMs - beganMs), PAUSE_MS_MAX);
    this.#inputs = inputs;
    this.#readSoon();
    if (isDeepStrictEqual(nat, this.current)) return;
    this.current = nat;
    onChange();
  }
}
