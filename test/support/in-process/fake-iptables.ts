/** The iptables tables of one address family, with iptables-save and iptables-restore. */
import type { ExecResult } from '../../../src/linux/firewall/exec.ts';
import { restore, save, type Table } from '../fakes/iptables-restore-model.ts';

const TRANSACTION = /^\*(\w+)\n(.*?)^COMMIT$/gms;

export class FakeIptables {
  readonly #tables = new Map<string, Table>([
    ['filter', builtIn('INPUT', 'FORWARD', 'OUTPUT')],
    ['raw', builtIn('PREROUTING', 'OUTPUT')],
    ['nat', builtIn('PREROUTING', 'INPUT', 'OUTPUT', 'POSTROUTING')],
  ]);
  readonly #onTransaction: () => void;

  constructor(onTransaction: () => void) {
    this.#onTransaction = onTransaction;
  }

  /** The output of iptables-save. */
  get text(): string {
    return [...this.#tables].map(([name, table]) => save(table, name)).join('');
  }

  /** Changes a table as another program would, by lines such as `-A FORWARD -j DROP`. Throws if iptables refuses them. */
  change(table: string, ...lines: readonly string[]): void {
    this.#tables.set(table, restore(this.#tables.get(table) ?? {}, lines));
    this.#onTransaction();
  }

  /** Runs iptables-restore --noflush. */
  restore(input: string): ExecResult {
    try {
      for (const [, table = '', lines = ''] of input.matchAll(TRANSACTION))
        this.change(table, ...lines.split('\n').filter(Boolean));
      return { code: 0, stdout: '', stderr: '' };
    } catch (error) {
      return { code: 4, stdout: '', stderr: String(error) };
    }
  }
}

function builtIn(...chains: readonly string[]): Table {
  return Object.fromEntries(chains.map((name) => [name, { policy: 'ACCEPT', rules: [] }]));
}
