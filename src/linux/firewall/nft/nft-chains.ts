/**
 * Parses the chains in the output of `nft list`: their hooks, policies, and rules as text. Pure.
 *
 * Sets and other objects are skipped. Any line that fits nowhere is reported, because it may hide a drop.
 */

export interface NftChain {
  /** The table's family: `ip`, `ip6`, `inet`, ... */
  readonly family: string;
  readonly table: string;
  readonly name: string;
  /** The chain's hook; null for a chain that is only jumped to, or whose table is dormant. */
  readonly hook: string | null;
  readonly policy: string | null;
  /** The rules as nft prints them, each on one line. */
  readonly rules: readonly string[];
}

export interface NftListing {
  readonly chains: readonly NftChain[];
  /** The lines that were not understood. If there are any, `chains` may be incomplete. */
  readonly unreadable: readonly string[];
}

/** A line, with the lines up to its closing brace if it leaves one open. */
interface Block {
  readonly head: string;
  readonly rest: readonly string[];
  readonly isClosed: boolean;
}

/** The names of iptables' tables and built-in chains. */
export const IPTABLES_TABLES: readonly string[] = ['raw', 'mangle', 'nat', 'filter', 'security'];
const IPTABLES_CHAINS = ['INPUT', 'FORWARD', 'OUTPUT', 'PREROUTING', 'POSTROUTING'];
/** What a table holds besides chains. None of it acts on a packet unless a rule refers to it. */
const OTHER_CONTENT = /^(flags|comment|set|map|flowtable|counter|quota|limit|ct|secmark|synproxy|tunnel) /;
const STRING_OR_COMMENT = /"[^"]*"|(?:^| )#.*/g;

/**
 * Parses a listing. It returns every rule, because a verdict drawn from a part of a chain may be wrong. exec.ts
 * bounds the text.
 */
export function parseNftListing(text: string): NftListing {
  const chains: NftChain[] = [];
  const unreadable: string[] = [];
  for (const { head, rest, isClosed } of blocksOf(linesOf(text))) {
    const [, family, table] = /^table (\S+) (.+) \{$/.exec(head) ?? [];
    if (family === undefined || table === undefined || !isClosed) {
      unreadable.push(head);
      continue;
    }
    const content = blocksOf(rest.slice(0, -1));
    const isDormant = content.some((block) => /^flags .*\bdormant\b/.test(block.head));
    for (const block of content.filter((each) => !OTHER_CONTENT.test(each.head))) {
      const chain = parseChain(block);
      if (chain === null) unreadable.push(block.head);
      else chains.push({ family, table, ...chain, hook: isDormant ? null : chain.hook });
    }
  }
  return { chains, unreadable };
}

/** The chains that can be read, for callers that conclude nothing from the absence of a drop. */
export function parseNftRuleset(text: string): readonly NftChain[] {
  return parseNftListing(text).chains;
}

/** Whether a chain belongs to iptables-nft. Those are read with iptables-save instead. */
export function isOfIptables({ family, table, hook, name }: NftChain): boolean {
  return isIptablesTable(family, table) && hook !== null && IPTABLES_CHAINS.includes(name);
}

/** Whether a table has a family and name that iptables uses. An administrator's `inet filter` only shares the name. */
export function isIptablesTable(family: string, name: string): boolean {
  return (family === 'ip' || family === 'ip6') && IPTABLES_TABLES.includes(name);
}

function parseChain({ head, rest }: Block): Omit<NftChain, 'family' | 'table'> | null {
  const name = /^chain (.+) \{$/.exec(head)?.[1];
  if (name === undefined) return null;
  const statements = blocksOf(rest.slice(0, -1)).map((block) => [block.head, ...block.rest].join(' '));
  const rules = statements.filter((statement) => !/^(type|comment) /.test(statement));
  const declaration = statements.find((statement) => statement.startsWith('type '));
  if (declaration === undefined) return { name, hook: null, policy: null, rules };
  const hook = /^type \S+ hook (\S+) /.exec(declaration)?.[1];
  const policy = /policy (\w+);/.exec(declaration)?.[1] ?? 'accept';
  return hook === undefined ? null : { name, hook, policy, rules };
}

/** The lines without indentation and nft's own remarks, such as `# progname firewalld` after a brace. */
function linesOf(text: string): readonly string[] {
  const keepString = (found: string): string => (found.startsWith('"') ? found : '');
  return text
    .split('\n')
    .map((line) => line.trim().replace(STRING_OR_COMMENT, keepString).trimEnd())
    .filter((line) => line !== '');
}

function blocksOf(lines: readonly string[]): readonly Block[] {
  const blocks: Block[] = [];
  let start = 0;
  let depth = 0;
  for (const [index, line] of lines.entries()) {
    depth += openedBraces(line);
    if (depth > 0 && index < lines.length - 1) continue;
    blocks.push({ head: lines[start] ?? '', rest: lines.slice(start + 1, index + 1), isClosed: depth === 0 });
    start = index + 1;
    depth = 0;
  }
  return blocks;
}

/** How many more braces a line opens than it closes, outside strings. */
function openedBraces(line: string): number {
  let opened = 0;
  for (const token of line.match(/"[^"]*"|[{}]/g) ?? []) {
    if (token === '{') opened++;
    if (token === '}') opened--;
  }
  return opened;
}
