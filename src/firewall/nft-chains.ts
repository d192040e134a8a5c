/**
 * Parses the chains in the output of `nft list ruleset`: their hooks, policies, and rules as text. Pure and bounded;
 * everything else in the output is passed over.
 */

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

const CHAINS_MAX = 1_024;
const RULES_MAX = 256;
/** The names of iptables' built-in chains. */
const IPTABLES_CHAINS = ['INPUT', 'FORWARD', 'OUTPUT', 'PREROUTING', 'POSTROUTING'];

export function parseNftRuleset(text: string): readonly NftChain[] {
  const chains: Draft[] = [];
  let family = '';
  let table = '';
  let chain: Draft | null = null;
  for (const line of text.split('\n').map((indented) => indented.trim())) {
    const [, ofFamily, named] = /^table (\S+) (\S+) \{$/.exec(line) ?? [];
    const [, name] = /^chain (\S+) \{$/.exec(line) ?? [];
    if (ofFamily !== undefined && named !== undefined) {
      [family, table, chain] = [ofFamily, named, null];
    } else if (name !== undefined) {
      if (chains.length === CHAINS_MAX) break;
      chain = { family, table, name, hook: null, policy: null, rules: [] };
      chains.push(chain);
    } else if (line === '}') chain = null;
    else if (chain !== null && line !== '') take(chain, line);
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

function take(chain: Draft, line: string): void {
  const [, hook] = /^type \S+ hook (\S+) /.exec(line) ?? [];
  if (hook !== undefined) {
    chain.hook = hook;
    chain.policy = /policy (\w+);/.exec(line)?.[1] ?? 'accept';
  } else if (chain.rules.length < RULES_MAX) chain.rules.push(line);
}
