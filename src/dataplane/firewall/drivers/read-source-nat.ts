/**
 * Reads the source NAT rules of other programs during a firewall pass. The pass has already listed one variant of
 * iptables (legacy or nft), so tools run only for the tables outside that listing. Most hosts have no such tables.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, output } from '../../../linux/firewall/exec.ts';
import { incompatibleTables, parseTables, rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import { KUBE_PROXY_TABLE } from '../../../linux/firewall/kube-proxy.ts';
import { IPTABLES_TABLES, parseNftListing } from '../../../linux/firewall/nft/nft-chains.ts';
import { isOwnTable, SCOPE_TABLE } from '../../../linux/firewall/nft/nft-description.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import type { TableIndex } from '../../../linux/firewall/table-index.ts';
import { hasPostroutingRules } from '../../../linux/netlink/firewall/legacy-tables.ts';
import { NFPROTO, type TableInfo } from '../../../linux/netlink/firewall/nftables.ts';
import { DOCKER_TABLE } from '../inspection/docker-nftables.ts';
import { findSourceNat } from '../inspection/find-source-nat.ts';
import type { VariantTables } from '../rules/foreign/kernel-rules.ts';
import type { HostSourceNat } from '../rules/foreign/source-nat.ts';
import { LISTED_TABLES_MAX, PLAIN_NAME } from './foreign-tables.ts';
import { saveVariants } from './read-ruleset.ts';

/**
 * The tables of Docker and kube-proxy. They are not read, because they masquerade only for containers, and change
 * whenever the containers do.
 */
const RUNTIME_TABLES: readonly string[] = [DOCKER_TABLE, KUBE_PROXY_TABLE];

/**
 * Reads the source NAT of other programs. Without `index`, the list of the kernel's tables, the whole ruleset
 * is listed. If nft fails, the nftables rules of the previous result, `last`, are reused.
 */
export async function readSourceNat(
  run: Exec,
  index: TableIndex | null,
  family: Family,
  used: VariantTables,
  last: HostSourceNat,
): Promise<HostSourceNat> {
  const readsBoth = index === null || hasNatInOtherVariant(index, family, used);
  const saved = readsBoth ? await saveVariants(run, family) : [];
  const nativeTables = [...(used.unreadable ?? []), ...saved.flatMap(incompatibleTables)];

  const isUnread = (table: TableInfo): boolean => {
    const { name } = table;
    if (isOwnTable(name) || name.startsWith(SCOPE_TABLE) || RUNTIME_TABLES.includes(name)) return false;
    if (table.family !== NFPROTO[family]) return table.family === NFPROTO.inet;
    const isSaved = IPTABLES_TABLES.includes(name) && used.lacks !== 'program' && !readsBoth;
    return !isSaved || nativeTables.includes(name) || used.withNativeHooks?.includes(name) === true;
  };
  const listing = await listTables(run, family, index?.tables().filter(isUnread) ?? null).catch(() => null);
  const { chains, unreadable } = parseNftListing(listing ?? '');

  const iptables = [new Map([['nat', used.nat]]), ...saved.map(parseTables)];
  const { rules, isComplete } = findSourceNat({ iptables, nftables: chains, nativeTables }, family);
  if (listing !== null) return { rules, isComplete: isComplete && unreadable.length === 0 };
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

/** nft's listing of these tables, or of all tables for null. Throws TsflannelError. */
async function listTables(run: Exec, family: Family, tables: readonly TableInfo[] | null): Promise<string> {
  if (
    tables === null ||
    tables.length > LISTED_TABLES_MAX ||
    !tables.every(({ name }) => PLAIN_NAME.test(name))
  )
    return await output(run, ['nft', '--terse', 'list', 'ruleset']);

  const listings = tables.map((table) => {
    const word = table.family === NFPROTO.inet ? 'inet' : FAMILY_WORDS[family].ip;
    return output(run, ['nft', '--terse', 'list', 'table', word, table.name]);
  });
  return (await Promise.all(listings)).join('');
}
