/**
 * What a host does with packets, as lines by which two moments can be compared: each rule of everybody, the policies,
 * and the settings of the network. Left out are counters, the order in which chains and tables were made, and devices
 * that come and go.
 */
import type { RunOptions } from '../lab/command.ts';
import type { Namespace } from '../lab/namespace.ts';

/** Matches the nftables tables that iptables-nft keeps, which iptables-save already lists. */
const OF_IPTABLES = /^table ip6? (filter|nat|raw|mangle|security) /;
const PASSING_DEVICE = /^net\.\w+\.\w+\.(veth|flannel)/;

/** `options` may put other iptables on the PATH. */
export async function hostState(host: Namespace, options: RunOptions = {}): Promise<readonly string[]> {
  const [four, six, nftables, sysctls] = await Promise.all([
    host.run(['iptables-save'], options),
    host.run(['ip6tables-save'], options),
    host.run(['nft', '--stateless', 'list', 'ruleset']),
    host.run(['sysctl', '--all', '--ignore', '--pattern', '^net[.]ipv[46][.]']),
  ]);
  return [
    ...iptablesRules('iptables', four),
    ...iptablesRules('ip6tables', six),
    ...nftTables(nftables).filter((table) => !OF_IPTABLES.test(table)),
    ...sysctls.split('\n').filter((line) => line !== '' && !PASSING_DEVICE.test(line)),
  ];
}

/** `- ` and what only the first has, `+ ` and what only the second has. */
export function difference(first: readonly string[], second: readonly string[]): readonly string[] {
  return [
    ...first.filter((line) => !second.includes(line)).map((line) => `- ${line}`),
    ...second.filter((line) => !first.includes(line)).map((line) => `+ ${line}`),
  ].sort();
}

/** `iptables filter -P FORWARD DROP`, `iptables filter -A FORWARD 1: -j DOCKER-USER`. */
function iptablesRules(tool: string, saved: string): readonly string[] {
  let table = '';
  const lengths = new Map<string, number>();
  const lines: string[] = [];
  for (const line of saved.split('\n')) {
    if (line.startsWith('*')) table = line.slice(1);
    const [, name = '', policy] = /^:(\S+) (\S+)/.exec(line) ?? [];
    // A chain without rules that accepts decides nothing, and reading a table may make it.
    if (policy === '-') lines.push(`${tool} ${table} -N ${name}`);
    else if (policy === 'DROP') lines.push(`${tool} ${table} -P ${name} DROP`);
    const [, chain = '', rule] = /^-A (\S+) (.*)/.exec(line) ?? [];
    if (rule === undefined) continue;
    const place = (lengths.get(`${table} ${chain}`) ?? 0) + 1;
    lengths.set(`${table} ${chain}`, place);
    lines.push(`${tool} ${table} -A ${chain} ${place}: ${rule}`);
  }
  return lines;
}

/** The tables of an nftables ruleset, each on one line. */
function nftTables(ruleset: string): readonly string[] {
  return ruleset
    .split(/(?<=^}\n)/m)
    .map((table) => table.replace(/\s+/g, ' ').trim())
    .filter((table) => table !== '');
}
