/** Parses the chains in the output of `nft list`: their hooks, policies, and rules as text. Ignores all else. Pure. */

export interface NftChain {
  /** The table's family: `ip`, `ip6`, `inet`, ... */
  readonly family: string;
  readonly table: string;
  readonly name: string;
  /** The chain's hook; null for a chain that is only jumped to. */
  readonly hook: string | null;
  readonly policy: string | null;
  /** The rules as nft prints them. */
  readonly rules: readonly string[];
}

/** The names of iptables' built-in chains. */
const IPTABLES_CHAINS = ['INPUT', 'FORWARD', 'OUTPUT', 'PREROUTING', 'POSTROUTING'];

/** Returns every rule, because a verdict drawn from a part of a chain may be wrong. exec.ts bounds the size of the text. */
export function parseNftRuleset(text: string): readonly NftChain[] {
  const chains: Draft[] = [];
  let [family, table] = ['', ''];
  let chain: Draft | null = null;
  for (const line of text.split('\n').map((indented) => indented.trim())) {
    const [, tableFamily, tableName] = /^table (\S+) (\S+) \{$/.exec(line) ?? [];
    const [, name] = /^chain (\S+) \{$/.exec(line) ?? [];
    const [, hook] = /^type \S+ hook (\S+) /.exec(line) ?? [];
    if (tableFamily !== undefined && tableName !== undefined) {
      [family, table, chain] = [tableFamily, tableName, null];
    } else if (name !== undefined) {
      chain = { family, table, name, hook: null, policy: null, rules: [] };
      chains.push(chain);
    } else if (line === '}') chain = null;
    else if (chain !== null && hook !== undefined) {
      chain.hook = hook;
      chain.policy = /policy (\w+);/.exec(line)?.[1] ?? 'accept';
    } else if (chain !== null && line !== '') chain.rules.push(line);
  }
  return chains;
}

/** Whether a chain belongs to iptables-nft. Those are read with iptables-save instead. */
export function isOfIptables({ family, hook, name }: NftChain): boolean {
  return (family === 'ip' || family === 'ip6') && hook !== null && IPTABLES_CHAINS.includes(name);
}

interface Draft extends NftChain {
  hook: string | null;
  policy: string | null;
  readonly rules: string[];
}
