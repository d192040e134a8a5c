/**
 * Stands in for the commands that list all rules, where those would take too long or crash. With thousands of Services they take
 * seconds, and start again whenever an endpoint changes meanwhile. Callers get the usual format with only what they need.
 */
import { serial } from '../../lib/serial.ts';
import type { TableInfo } from '../netlink/nftables.ts';
import { type Exec, type ExecResult, exec } from './exec.ts';
import { leadsToEndpoints, SERVICES_CHAIN } from './kube-proxy.ts';
import { isOwnTable } from './nft-description.ts';
import { SelectiveIptables } from './selective-iptables.ts';
import { isLargeNat, SelectiveNft } from './selective-nft.ts';
import { HOST_TABLES, isLarge, type TableIndex } from './table-index.ts';

/** What a reader can do without. */
export interface Selection {
  readonly skipsNatChain: (name: string) => boolean;
  readonly skipsTable: (table: TableInfo) => boolean;
}

/** For writing tsflannel's rules, and for finding foreign drops. */
export const WITHOUT_SERVICES: Selection = {
  skipsNatChain: (name) => name === SERVICES_CHAIN,
  skipsTable: (table) => isOwnTable(table.name) || isLargeNat(table),
};
/** Also has the addresses and ports of Services, and tsflannel's tables. */
export const WITHOUT_ENDPOINTS: Selection = { skipsNatChain: leadsToEndpoints, skipsTable: () => false };

export function selectiveExec(run: Exec, index: TableIndex, selection: Selection): Exec {
  const iptables = new SelectiveIptables(run, index, selection.skipsNatChain);
  const nft = new SelectiveNft(run, index, selection.skipsTable);
  const enqueue = serial();

  /** Null for any other command. The function resolves to null if the command has to run after all. */
  function substituteFor(command: string): (() => Promise<string | null>) | null {
    if (command === 'nft --terse list ruleset') return () => nft.listRuleset();
    const [, family, table] = /^nft --terse list table (\S+) (\S+)$/.exec(command) ?? [];
    if (family !== undefined && table !== undefined) return () => nft.listTable(family, table);
    const [isSave, six, suffix = ''] = /^ip(6)?tables(-nft|-legacy)?-save$/.exec(command) ?? [];
    return isSave ? () => iptables.save(six ? 6 : 4, suffix) : null;
  }

  return async (argv, input) => {
    const substitute = substituteFor(argv.join(' '));
    if (substitute === null) return await run(argv, input);
    const list = async (): Promise<ExecResult> => {
      const stdout = await substitute();
      return stdout === null ? await run(argv) : { code: 0, stdout, stderr: '' };
    };
    // Each tool holds the names of all chains in memory, so beside a large table they run one by one.
    const isCrowded = [...index.tables(), ...index.legacyTables(4), ...index.legacyTables(6)].some(isLarge);
    return await (isCrowded ? enqueue(list) : list());
  };
}

/** Runs the tools of this host. */
export const hostExec: Exec = selectiveExec(exec, HOST_TABLES, WITHOUT_ENDPOINTS);
