/** Reads one variant of iptables as the kernel has it, and finds out whether the default one is usable on this host. */
import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import { stdoutOf } from '../exec.ts';
import { FLANNEL_NAT_CHAIN, NO_TABLES, type SavedTables } from '../iptables/iptables-text.ts';
import type { NftChain } from '../nft/nft-chains.ts';
import { FAMILY_WORDS } from '../nft/nft-text.ts';
import { listVariant, type Variant } from './iptables-tables.ts';
import { withoutMisprints } from './misprints.ts';
import { withRestoredTables } from './restored-tables.ts';
import type { UsualTables } from './ruleset.ts';

/** The programs whose chains in `filter` make iptables necessary: the agent must maintain or get past their rules. */
const USERS = [
  { name: 'Docker', chain: /^DOCKER$/ },
  { name: 'flannel', chain: /^FLANNEL-FWD$/ },
  { name: 'tsflannel', chain: /^TSFLANNEL-/ },
] as const;

/** An empty table `filter` of iptables-legacy is smaller than this in both families. */
const EMPTY_LEGACY_BYTES_MAX = 1_024;
/**
 * Matches the error for a missing kernel extension: that of iptables 1.8.9 and later, or of ip6tables and
 * older versions.
 */
const NO_EXTENSION = /conntrack revision \d+ not supported|Couldn't load match/;

/** Lists a variant, and makes up for the native rules that iptables leaves out or misprints. Throws TsflannelError. */
export async function readVariant(variant: Variant): Promise<SavedTables> {
  const printed = await listVariant(variant);
  return await withoutMisprints(variant, await withRestoredTables(variant, printed));
}

/**
 * Reads the default variant, and finds out why it is unusable, if it is. Throws TsflannelError if the tool fails, or
 * if it is missing although this host has rules that need it. A missing tool is looked for again in each call.
 */
export async function readUsual(variant: Variant): Promise<UsualTables> {
  const saved = await readIfInstalled(variant);
  if (saved === null) {
    const user = hasLegacyRules(variant) ? 'another program' : userOf(await listChains(variant));
    if (user !== undefined) throw stillNeeded(variant.tool, user);
    return { ...NO_TABLES, lacks: 'program', nativeTables: [] };
  }
  if (await lacksModules(variant, saved))
    return { ...saved, lacks: 'modules', nativeTables: saved.unreadable };

  const nativeTables = await findNativeTables(variant, saved);
  return { ...saved, lacks: nativeTables.includes('filter') ? 'table' : null, nativeTables };
}

async function readIfInstalled(variant: Variant): Promise<SavedTables | null> {
  try {
    return await readVariant(variant);
  } catch (error) {
    if (error instanceof TsflannelError && error.refusal.code === 'firewall-tool-missing') return null;
    throw error;
  }
}

/**
 * Whether the kernel lacks iptables' conntrack extension. Any failure other than the kernel's refusal throws
 * TsflannelError, so that a failed check moves no rule into or out of iptables.
 */
async function lacksModules({ listings, tool }: Variant, { tables, rebuilt }: SavedTables): Promise<boolean> {
  // A conntrack rule proves that the extension exists, unless restored-tables.ts has translated it from a native rule.
  const rules = tables.values().flatMap((chains) => chains.values().flatMap((chain) => chain.rules));
  if (rebuilt.length === 0 && rules.some((rule) => rule.includes(' -m conntrack '))) return false;

  // Probe with `--help`, for which iptables asks the kernel for the match. Unlike a trial rule, this creates no
  // table.
  const command = [tool, '-m', 'conntrack', '--help'];
  const result = await listings.askIptables(command);
  if (NO_EXTENSION.test(result.stderr)) return true;

  stdoutOf(command, result);
  return false;
}

/** Returns `filter` and `nat`, each only if iptables cannot read it and it holds no chain that the agent has to see. */
async function findNativeTables(variant: Variant, { unreadable }: SavedTables): Promise<readonly string[]> {
  const candidates = unreadable.filter((table) => table === 'filter' || table === 'nat');
  if (candidates.length === 0) return [];

  const chains = await listChains(variant);
  const hasMasquerade = chains.some(({ table, name }) => table === 'nat' && name === FLANNEL_NAT_CHAIN);
  return candidates.filter((table) => (table === 'nat' ? !hasMasquerade : userOf(chains) === undefined));
}

function listChains({ nft, family }: Variant): Promise<readonly NftChain[]> {
  return nft.chains(FAMILY_WORDS[family].ip);
}

function userOf(chains: readonly NftChain[]): string | undefined {
  const names = chains.filter(({ table }) => table === 'filter').map(({ name }) => name);
  return USERS.find(({ chain }) => names.some((name) => chain.test(name)))?.name;
}

/** Whether iptables-legacy has rules in `filter`. nft cannot show them, so nothing is known of what they drop. */
function hasLegacyRules({ listings, family }: Variant): boolean {
  return listings.options.index
    .legacyTables(family)
    .some(({ name, bytes }) => name === 'filter' && bytes > EMPTY_LEGACY_BYTES_MAX);
}

/**
 * The error for a host that has iptables rules, but not the program. Docker's snap brings its own copy of
 * iptables, and `apt autoremove` may take the host's away.
 */
function stillNeeded(tool: string, user: string): TsflannelError {
  return TsflannelError.of(
    'firewall-tool-missing',
    EXIT.failed,
    `${tool} is not installed on this host, but ${user} has rules in it.`,
    'Install the package iptables.',
  );
}
