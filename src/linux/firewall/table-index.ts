/** Tells which firewall tables a host has, how large they are and what iptables misprints of them, without starting a tool. */
import type { Family } from '../../lib/net/ip.ts';
import { NetlinkError } from '../netlink/errors.ts';
import { type LegacyTableInfo, LegacyTables } from '../netlink/firewall/legacy-tables.ts';
import { MisprintedRules, type Misprints } from '../netlink/firewall/misprinted-rules.ts';
import { NftablesGeneration, type TableInfo } from '../netlink/firewall/nftables.ts';

export interface TableIndex {
  tables(): readonly TableInfo[];
  legacyTables(family: Family): readonly LegacyTableInfo[];
  /** `isOld` stands for iptables 1.8.7 or earlier. */
  misprints(family: Family, table: string, isOld: boolean): Promise<Misprints>;
}

/** Both stay open, because closing such a socket waits for other programs' transactions. */
let nftables: NftablesGeneration | undefined;
let rules: MisprintedRules | undefined;

/** For callers without a `RulesetWatch`. */
export const HOST_TABLES: TableIndex = {
  tables: () =>
    noneIfRefused(() => {
      nftables ??= new NftablesGeneration();
      return nftables.tables();
    }),
  legacyTables(family) {
    const legacy = LegacyTables.open(family);
    try {
      return noneIfRefused(() => legacy?.list() ?? []);
    } finally {
      legacy?.close();
    }
  },
  misprints(family, table, isOld) {
    rules ??= new MisprintedRules();
    return rules.read(family, table, isOld);
  },
};

/** The tools then run as usual, and report why the kernel refuses. */
function noneIfRefused<T>(read: () => readonly T[]): readonly T[] {
  try {
    return read();
  } catch (error) {
    if (error instanceof NetlinkError) return [];
    throw error;
  }
}

/** With more chains and sets than this, as for about 60 Services, listing a table costs more than a few processes. */
const SMALL_OBJECTS_MAX = 256;
/** The same for iptables-legacy, where each process fetches the whole table: about 500 Services. */
const SMALL_BYTES_MAX: number = 2 << 20;

export function isLarge(table: TableInfo | LegacyTableInfo): boolean {
  return 'bytes' in table ? table.bytes > SMALL_BYTES_MAX : table.objects > SMALL_OBJECTS_MAX;
}
