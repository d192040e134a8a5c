/**
 * Reads iptables' rules, and finds out whether iptables is usable on this host. The agent, `doctor` and `why` all use
 * this file. The result is not cached, so an iptables that is installed later is used from the next read on.
 */
import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, output } from '../exec.ts';
import { parseNftRuleset } from '../nft/nft-chains.ts';
import { FAMILY_WORDS } from '../nft/nft-text.ts';
import { HOST_TABLES, type TableIndex } from '../table-index.ts';
import { FLANNEL_NAT_CHAIN, IPTABLES, type IptablesLack, incompatibleTables } from './iptables-text.ts';
import { REBUILT_NOTE } from './restored-tables.ts';

export interface SavedIptables {
  /** The output of iptables-save; empty if iptables is not installed. */
  readonly text: string;
  readonly lacks: IptablesLack | null;
  /** The tables that iptables cannot read and in which the agent needs no chain. nft's listing of them is used. */
  readonly nativeTables: readonly string[];
}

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

/**
 * Runs iptables-save, and finds out why iptables is unusable, if it is. Throws TsflannelError if the tool fails, or
 * if it is missing although this host has rules that need it.
 */
export async function saveIptables(
  run: Exec,
  family: Family,
  index: Pick<TableIndex, 'legacyTables'> = HOST_TABLES,
): Promise<SavedIptables> {
  const text = await saveIfInstalled(run, family);
  if (text === null) {
    const user = hasLegacyRules(index, family) ? 'another program' : userOf(await listChains(run, family));
    if (user !== undefined) throw stillNeeded(family, user);
    return { text: '', lacks: 'program', nativeTables: [] };
  }

  const incompatible = incompatibleTables(text);
  if (await lacksModules(run, family, text)) return { text, lacks: 'modules', nativeTables: incompatible };

  const nativeTables = await findNativeTables(run, family, incompatible);
  return { text, lacks: nativeTables.includes('filter') ? 'table' : null, nativeTables };
}

async function saveIfInstalled(run: Exec, family: Family): Promise<string | null> {
  try {
    return await output(run, [`${IPTABLES[family]}-save`]);
  } catch (error) {
    if (error instanceof TsflannelError && error.refusal.code === 'firewall-tool-missing') return null;
    throw error;
  }
}

/**
 * Whether the kernel lacks iptables' conntrack extension. Any failure other than the kernel's refusal throws
 * TsflannelError, so that a failed check moves no rule into or out of iptables.
 */
async function lacksModules(run: Exec, family: Family, saved: string): Promise<boolean> {
  // A conntrack rule proves that the extension exists, unless restored-tables.ts has translated it from a native rule.
  if (saved.includes(' -m conntrack ') && !saved.includes(REBUILT_NOTE)) return false;

  // Probe with `--help`, for which iptables asks the kernel for the match. Unlike a trial rule, this creates no
  // table.
  const command = [IPTABLES[family], '-m', 'conntrack', '--help'];
  const result = await run(command);
  if (NO_EXTENSION.test(result.stderr)) return true;

  await output(async () => result, command);
  return false;
}

/** Returns `filter` and `nat`, each only if iptables cannot read it and it holds no chain that the agent has to see. */
async function findNativeTables(
  run: Exec,
  family: Family,
  incompatible: readonly string[],
): Promise<readonly string[]> {
  const candidates = incompatible.filter((table) => table === 'filter' || table === 'nat');
  if (candidates.length === 0) return [];

  const chains = await listChains(run, family);
  const hasMasquerade = chains.some(({ table, name }) => table === 'nat' && name === FLANNEL_NAT_CHAIN);
  return candidates.filter((table) => (table === 'nat' ? !hasMasquerade : userOf(chains) === undefined));
}

interface ChainName {
  readonly table: string;
  readonly name: string;
}

async function listChains(run: Exec, family: Family): Promise<readonly ChainName[]> {
  return parseNftRuleset(await output(run, ['nft', 'list', 'chains', FAMILY_WORDS[family].ip]));
}

function userOf(chains: readonly ChainName[]): string | undefined {
  const names = chains.filter(({ table }) => table === 'filter').map(({ name }) => name);
  return USERS.find(({ chain }) => names.some((name) => chain.test(name)))?.name;
}

/** Whether iptables-legacy has rules in `filter`. nft cannot show them, so nothing is known of what they drop. */
function hasLegacyRules(index: Pick<TableIndex, 'legacyTables'>, family: Family): boolean {
  return index
    .legacyTables(family)
    .some(({ name, bytes }) => name === 'filter' && bytes > EMPTY_LEGACY_BYTES_MAX);
}

/**
 * The error for a host that has iptables rules, but not the program. Docker's snap brings its own copy of
 * iptables, and `apt autoremove` may take the host's away.
 */
function stillNeeded(family: Family, user: string): TsflannelError {
  return TsflannelError.of(
    'firewall-tool-missing',
    EXIT.failed,
    `${IPTABLES[family]} is not installed on this host, but ${user} has rules in it.`,
    'Install the package iptables.',
  );
}
