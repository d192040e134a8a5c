/**
 * Tells which firewall tables a host has, how large they are and which of their rules iptables-save prints
 * incorrectly, without starting a tool.
 */
import type { Family } from '../../lib/net/ip.ts';
import { NetlinkError } from '../netlink/errors.ts';
import { type LegacyTableInfo, LegacyTables } from '../netlink/firewall/legacy-tables.ts';
import { MisprintedRules, type Misprints } from '../netlink/firewall/misprinted-rules.ts';
import { NFPROTO, NftablesGeneration, type TableInfo } from '../netlink/firewall/nftables.ts';
import { IPTABLES_TABLES } from './nft/nft-chains.ts';

export interface TableIndex {
  tables(): readonly TableInfo[];
  legacyTables(family: Family): readonly LegacyTableInfo[];
  /** The rules of a table that iptables-save misprints. `isOld` stands for iptables 1.8.7 or earlier. */
  misprints(family: Family, table: string, isOld: boolean): Promise<Misprints>;
}

/** The index for tools that run on another host or in another namespace. All tables then count as small. */
export const NO_INDEX: TableIndex = {
  tables: () => [],
  legacyTables: () => [],
  misprints: async () => new Map(),
};

/** The netlink sockets of `HOST_TABLES`. They stay open, because closing one waits for other programs' transactions. */
let nftables: NftablesGeneration | undefined;
let rules: MisprintedRules | undefined;

/** The index of this host's tables, for callers without a `RulesetWatch`. */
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

/**
 * The result of `read`, or an empty list on a netlink error. Callers then run nft or iptables as usual, and those
 * tools report the cause.
 */
function noneIfRefused<T>(read: () => readonly T[]): readonly T[] {
  try {
    return read();
  } catch (error) {
    if (error instanceof NetlinkError) return [];
    throw error;
  }
}

/**
 * The maximum number of chains and sets in a table that counts as small: about 60 Kubernetes Services. Listing a
 * larger table whole costs more than starting a few processes to read parts of it.
 */
const SMALL_OBJECTS_MAX = 256;
/**
 * The size limit of a small table of iptables-legacy, where each process fetches the whole table: about 500
 * Services.
 */
const SMALL_BYTES_MAX: number = 2 << 20;

export function isLarge(table: TableInfo | LegacyTableInfo): boolean {
  return 'bytes' in table ? table.bytes > SMALL_BYTES_MAX : table.objects > SMALL_OBJECTS_MAX;
}

export function isLargeNat(table: TableInfo): boolean {
  return (
    table.name === 'nat' && (table.family === NFPROTO.ip || table.family === NFPROTO.ip6) && isLarge(table)
  );
}

/** The tables of iptables-nft that the kernel has. */
export function nftTablesOf(index: TableIndex, family: Family): readonly TableInfo[] {
  return index
    .tables()
    .filter((table) => table.family === NFPROTO[family] && IPTABLES_TABLES.includes(table.name));
}
