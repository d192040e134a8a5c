/**
 * Describes the firewall rules, policies and network sysctls of a host as lines, so that two moments can be compared.
 * Counters, the order in which chains and tables were made, and devices that come and go are left out.
 */
import type { RunOptions } from '../command.ts';
import type { Namespace } from './namespace.ts';

/** Matches the nftables tables that iptables-nft keeps, which iptables-save already lists. */
const OF_IPTABLES = /^table ip6? (filter|nat|raw|mangle|security) /;
const TRANSIENT_DEVICE = /^net\.\w+\.\w+\.(veth|flannel)/;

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
    ...sysctls.split('\n').filter((line) => line !== '' && !TRANSIENT_DEVICE.test(line)),
  ];
}

/** The lines that only the first state has, marked `-`, and those that only the second has, marked `+`. */
export function difference(first: readonly string[], second: readonly string[]): readonly string[] {
  return [
    ...first.filter((line) => !second.includes(line)).map((line) => `- ${line}`),
    ...second.filter((line) => !first.includes(line)).map((line) => `+ ${line}`),
  ].sort();
}

/** Turns the output of iptables-save into lines such as `iptables filter -A FORWARD 1: -j DOCKER-USER`. */
function iptablesRules(tool: string, saved: string): readonly string[] {
  let table = '';
  const lengths = new Map<string, number>();
  const lines: string[] = [];
  for (const line of saved.split('\n')) {
    if (line.startsWith('*')) table = line.slice(1);
    const [, name = '', policy] = /^:(\S+) (\S+)/.exec(line) ?? [];
    // A policy of ACCEPT is left out: merely reading a table may create its built-in chains.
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
