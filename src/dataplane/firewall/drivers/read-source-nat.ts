/**
 * Reads the source NAT rules of other programs during a firewall pass. The pass has already listed one variant of
 * iptables (legacy or nft), so tools run only for the tables outside that listing. Most hosts have no such tables.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import { KUBE_PROXY_TABLE } from '../../../linux/firewall/kube-proxy.ts';
import { IPTABLES_TABLES } from '../../../linux/firewall/nft/nft-chains.ts';
import { isForeignTable, type RulesReader } from '../../../linux/firewall/read/rules-reader.ts';
import { whyIncomplete } from '../../../linux/firewall/read/ruleset.ts';
import type { TableIndex } from '../../../linux/firewall/table-index.ts';
import { hasPostroutingRules } from '../../../linux/netlink/firewall/legacy-tables.ts';
import { NFPROTO, type TableInfo } from '../../../linux/netlink/firewall/nftables.ts';
import { DOCKER_TABLE } from '../inspection/docker-nftables.ts';
import { findSourceNat } from '../inspection/find-source-nat.ts';
import type { VariantTables } from '../rules/foreign/kernel-rules.ts';
import type { HostSourceNat } from '../rules/foreign/source-nat.ts';

/**
 * The tables of Docker and kube-proxy. They are not read, because they masquerade only for containers, and change
 * whenever the containers do.
 */
const RUNTIME_TABLES: readonly string[] = [DOCKER_TABLE, KUBE_PROXY_TABLE];

/**
 * Reads the source NAT of other programs. If nft fails, the nftables rules of the previous result, `last`, are reused.
 */
export async function readSourceNat(
  reader: RulesReader,
  family: Family,
  used: VariantTables,
  last: HostSourceNat,
): Promise<HostSourceNat> {
  const readsBoth = reader.watch === null || hasNatInOtherVariant(reader.watch, family, used);
  const saved = readsBoth ? await reader.bothVariants(family) : [];
  const nativeTables = [...(used.unreadable ?? []), ...saved.flatMap(({ unreadable }) => unreadable)];

  const isUnread = (table: TableInfo): boolean => {
    const { name } = table;
    if (!isForeignTable(table) || RUNTIME_TABLES.includes(name)) return false;
    if (table.family !== NFPROTO[family]) return table.family === NFPROTO.inet;
    const isSaved = IPTABLES_TABLES.includes(name) && used.lacks !== 'program' && !readsBoth;
    return !isSaved || nativeTables.includes(name) || used.withNativeHooks?.includes(name) === true;
  };
  const listed = await reader.nft.tables(isUnread).catch(() => null);

  const iptables = [new Map([['nat', used.nat]]), ...saved.map(({ tables }) => tables)];
  const { rules, isComplete } = findSourceNat(
    { iptables, nftables: listed?.chains ?? [], nativeTables },
    family,
  );
  if (listed !== null) return { rules, isComplete: isComplete && whyIncomplete(listed) === null };
  return { rules: [...rules, ...last.rules.filter(({ origin }) => origin === 'nft')], isComplete: false };
}

/**
 * Whether the variant of iptables that was not read may have NAT rules. A tool's name does not tell its
 * variant, so this compares its rules with the kernel's tables.
 */
function hasNatInOtherVariant(
  index: TableIndex,
  family: Family,
  { nat, unreadable }: VariantTables,
): boolean {
  const legacy = index.legacyTables(family);
  const inLegacy = legacy.some(hasPostroutingRules);
  const inNft = index.tables().some((table) => table.family === NFPROTO[family] && table.name === 'nat');
  const hasReadOne =
    unreadable?.includes('nat') ||
    (legacy.length === 0 ? nat.size > 0 : rulesOf(nat, 'POSTROUTING').length > 0);
  return hasReadOne ? inLegacy && inNft : inLegacy || inNft;
}
