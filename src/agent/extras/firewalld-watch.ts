/**
 * Watches firewalld's setting `StrictForwardPorts`. It runs `nft` only if the host has firewalld, and also has services
 * or forwarded ports.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Problem } from '../../api/status.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { FIREWALLD_TABLE } from '../../dataplane/firewall/rules/foreign/firewalld-policy.ts';
import {
  NOT_STRICT,
  type StrictForwarding,
  strictForwarding,
} from '../../dataplane/firewall/strict-forwarding.ts';
import { strictProblems, usesNat } from '../../diagnose/host/strict-firewalld.ts';
import { Worker } from '../../lib/async/worker.ts';
import type { RulesReader } from '../../linux/firewall/read/rules-reader.ts';
import type { RuleChanges } from '../../linux/firewall/ruleset-watch.ts';
import type { Catalog, Feature } from '../../services/catalog/catalog.ts';

/** How long rule changes are collected before a read. A reload of firewalld causes many, and so does the start of a container. */
const SETTLE_MS = 1_000;

export interface FirewalldWatchOptions {
  readonly nodeId: NodeId;
  readonly reader: RulesReader;
  readonly rules: Pick<RuleChanges, 'onChange'>;
  readonly onChange: () => void;
  readonly onError: (error: unknown) => void;
}

export class FirewalldWatch implements Feature {
  /** The setting as it was last read. It stays the same object until it changes. */
  current: StrictForwarding = NOT_STRICT;
  readonly #options: FirewalldWatchOptions;
  readonly #worker: Worker;
  readonly #unsubscribe: () => void;
  /** The latest catalog; null while nothing on this host depends on the setting. */
  #catalog: Catalog | null = null;

  constructor(options: FirewalldWatchOptions) {
    this.#options = options;
    this.#worker = new Worker({ run: () => this.#read(), onError: options.onError });
    this.#unsubscribe = options.rules.onChange(() => {
      if (this.#catalog !== null) this.#worker.wake(SETTLE_MS);
    });
  }

  get problems(): readonly Problem[] {
    return this.#catalog === null ? [] : strictProblems(this.current, this.#catalog, this.#options.nodeId);
  }

  update(catalog: Catalog): void {
    const wasIdle = this.#catalog === null;
    this.#catalog = usesNat(catalog, this.#options.nodeId) ? catalog : null;
    if (wasIdle && this.#catalog !== null) this.#worker.wake();
  }

  /** Resolves when `current` has all changes up to this call. */
  async catchUp(): Promise<void> {
    if (this.#catalog !== null) await this.#worker.finish();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#unsubscribe();
    await this.#worker.close();
  }

  /** Reads the setting. A table that nft cannot list counts as not strict; the firewall reports that failure. */
  async #read(): Promise<void> {
    const table = await this.#options.reader.nft.table('inet', FIREWALLD_TABLE);
    const found = strictForwarding(table?.chains ?? []);
    if (isDeepStrictEqual(found, this.current)) return;
    this.current = found;
    this.#options.onChange();
  }
}
